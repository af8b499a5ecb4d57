# The image of tidegate: a static binary, CA certificates, licences and a default configuration, without a base image.
#
# Built by scripts/build-image.sh, which compiles the binary and lays out the folder that is the build context here;
# that folder only holds these files, so no .dockerignore is needed. The Dockerfile in the root repeats the settings below.
#
# The CA certificates are Debian's, where the configuration may name them: client_ca = "/etc/ssl/certs/ca-certificates.crt"
# for clients with certificates of public CAs. No shell and no libc: nothing to patch but tidegate.
FROM scratch
COPY rootfs/ /

# The brokers of the default configuration; a configuration of your own, mounted over /etc/tidegate, need not use it.
ENV TIDEGATE_BROKERS=dns+a://emqx:1883
# A volume here keeps drains when all instances restart at once, if instance.state_dir is not set.
ENV STATE_DIRECTORY=/var/lib/tidegate

# A number: the image has no /etc/passwd, and Kubernetes can verify that it is not root.
USER 65532:65532

# MQTT, MQTT over TLS, admin API (on loopback by default), gossip, [name_server].
EXPOSE 1883 8883 9090 7946/udp 53 53/udp

# Fails as soon as a drain begins. If the API needs a token, set TIDEGATE_TOKEN_FILE.
HEALTHCHECK --interval=5s --timeout=2s --start-period=10s --retries=2 CMD ["/tidegate", "status"]

ENTRYPOINT ["/tidegate"]
CMD ["run"]
