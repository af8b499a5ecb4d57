# Builds the image from source, on a machine without Rust: docker build -t tidegate .
#
# The result is the image of deploy/Dockerfile, which explains its settings, but without the bill of materials and the licences.

# Any image with Rust for glibc, a C compiler, make and CA certificates.
ARG RUST_IMAGE=rust:1-bookworm

FROM ${RUST_IMAGE} AS build
# "--profile dist" optimises more. "--no-default-features" alone is the quickest build: unoptimised, and without jemalloc.
ARG CARGO_FLAGS=--release
WORKDIR /source
COPY . .
# With --target, the static linking applies to the binary but not to procedural macros, which cannot be static.
RUN target=$(rustc -vV | sed -n 's/^host: //p') \
    && CARGO_INCREMENTAL=0 RUSTFLAGS="-C target-feature=+crt-static" cargo build --locked --bin tidegate --target "$target" $CARGO_FLAGS \
    && install -D target/"$target"/*/tidegate /rootfs/tidegate \
    && rm -r target
RUN install -D -m 0644 deploy/image/tidegate.toml /rootfs/etc/tidegate/tidegate.toml \
    && install -D -m 0644 /etc/ssl/certs/ca-certificates.crt /rootfs/etc/ssl/certs/ca-certificates.crt \
    && install -d -m 1777 /rootfs/var/lib/tidegate /rootfs/run/tidegate

FROM scratch
COPY --from=build /rootfs/ /
ENV TIDEGATE_BROKERS=dns+a://emqx:1883
ENV STATE_DIRECTORY=/var/lib/tidegate
USER 65532:65532
EXPOSE 1883 8883 9090 7946/udp 53 53/udp
HEALTHCHECK --interval=5s --timeout=2s --start-period=10s --retries=2 CMD ["/tidegate", "status"]
ENTRYPOINT ["/tidegate"]
CMD ["run"]
