# The instances of the test cluster. scripts/compose.sh starts them, together with mosquitto.yaml or emqx.yaml.
#
# Each instance is a service of its own, because the containers of a scaled service cannot have fixed ports.
# There is no restart policy, so a container that you kill stays down.

x-instance: &instance
  image: tidegate:cluster
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  sysctls:
    # For [name_server].
    net.ipv4.ip_unprivileged_port_start: "53"
  # Longer than drain.timeout.
  stop_grace_period: 60s
  environment:
    TIDEGATE_TOKEN_FILE: /run/secrets/admin.token
  volumes:
    - ../../target/compose/config:/etc/tidegate:ro
    - ../../target/compose/secrets:/run/secrets:ro
    - state:/var/lib/tidegate
  networks:
    default:
      # DNS round-robin, for other containers and for the seeds.
      aliases: [tidegate]

services:
  lb-1:
    <<: *instance
    hostname: lb-1
    ports: ["127.0.0.1:11881:1883", "127.0.0.1:18881:8883", "127.0.0.1:19091:9090"]
  lb-2:
    <<: *instance
    hostname: lb-2
    ports: ["127.0.0.1:11882:1883", "127.0.0.1:18882:8883", "127.0.0.1:19092:9090"]
  lb-3:
    <<: *instance
    hostname: lb-3
    ports: ["127.0.0.1:11883:1883", "127.0.0.1:18883:8883", "127.0.0.1:19093:9090"]

volumes:
  state: {}
