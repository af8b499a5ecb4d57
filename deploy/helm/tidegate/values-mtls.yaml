# Only devices with a certificate of your CA get in. docs/kubernetes.md has the commands.

service:
  # The plain listener would accept clients without a certificate.
  mqttPort: 0

settings:
  listeners:
    mqtts:
      tls:
        client_ca: /etc/tidegate/clients/devices.crt
        crl: /etc/tidegate/clients/devices.crl
        # Each pod closes the revoked devices when the new list reaches it.
        on_revoked: close

extraVolumes:
  - {name: clients, secret: {secretName: tidegate-clients}}
# Without subPath, because Kubernetes never updates a file that is mounted that way.
extraVolumeMounts:
  - {name: clients, mountPath: /etc/tidegate/clients, readOnly: true}
