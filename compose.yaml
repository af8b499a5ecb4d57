# The test cluster: three instances in front of three mosquitto brokers, and six devices. `docker compose up` starts it and prints how to
# use it. compose.emqx.yaml replaces the brokers with EMQX.
#
# There is no restart policy, so a container that you kill stays down. There is no "name", because Compose 1.29 rejects that key.

x-tidegate: &tidegate
  image: tidegate:cluster
  # The service `secrets` builds it.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

# Each instance is a service of its own, because the containers of a scaled service cannot have fixed ports.
x-instance: &instance
  <<: *tidegate
  depends_on:
    secrets: {condition: service_completed_successfully}
    config: {condition: service_completed_successfully}
  sysctls:
    # For [name_server].
    net.ipv4.ip_unprivileged_port_start: "53"
  # Longer than drain.timeout.
  stop_grace_period: 60s
  environment:
    TIDEGATE_TOKEN_FILE: /run/secrets/admin.token
  volumes: ["config:/etc/tidegate:ro", "secrets:/run/secrets:ro", "state:/var/lib/tidegate"]
  # The tier's name, which resolves to all running instances.
  networks: {default: {aliases: [tidegate]}}

# This image also has MQTT clients and a shell, so it runs the scripts, too.
x-mosquitto: &mosquitto
  image: "${MOSQUITTO_IMAGE:-eclipse-mosquitto:2}"
  depends_on:
    config: {condition: service_completed_successfully}
  # Otherwise each container leaves two empty volumes behind.
  tmpfs: [/mosquitto/data, /mosquitto/log]
  volumes: ["config:/config:ro"]

x-broker: &broker
  <<: *mosquitto
  command: [mosquitto, -c, /config/broker.conf]
  # A bridge that cannot resolve the hub waits for seconds before its next try.
  depends_on:
    config: {condition: service_completed_successfully}
    hub: {condition: service_started}
  # The name by which the instances discover the brokers.
  networks: {default: {aliases: [broker]}}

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

  broker-1: *broker
  broker-2: *broker
  broker-3: *broker
  # More brokers: docker compose up -d --scale extra-broker=2
  extra-broker:
    <<: *broker
    scale: 0
  # mosquitto forms no cluster, and bridges between all brokers would send messages in circles. So each broker has one bridge, to a hub
  # that gets no clients. Any broker can then fail without separating the others.
  hub:
    <<: *mosquitto
    command: [mosquitto, -c, /config/hub.conf]

  devices:
    <<: *mosquitto
    command: [sh, /config/devices.sh]
    user: mosquitto
    depends_on:
      guide: {condition: service_completed_successfully}
    # Of the secrets, this user can only read the certificates.
    volumes: ["config:/config:ro", "secrets:/run/secrets:ro"]

  # The remaining services run once at each start, and exit.
  secrets:
    <<: *tidegate
    build:
      context: .
      args:
        # The quickest build, which is unoptimised. Use --release before you measure anything.
        CARGO_FLAGS: "${CARGO_FLAGS:---no-default-features}"
        RUST_IMAGE: "${RUST_IMAGE:-rust:1-bookworm}"
    command: [init, /var/lib/tidegate, --secrets-only, --name, tidegate]
    # A new volume gets the mode of this directory of the image, in which all users may write.
    volumes: ["secrets:/var/lib/tidegate"]
  # The other containers cannot mount the checkout itself: they run as other users, whom its modes may lock out.
  config:
    <<: *mosquitto
    command: [sh, /source/config.sh]
    depends_on: {}
    volumes: ["./deploy/test-cluster:/source:ro,z", "config:/config"]
  guide:
    <<: *mosquitto
    command: [sh, /config/guide.sh]
    depends_on: [lb-1, lb-2, lb-3]
    environment:
      # scripts/compose.sh sets these two.
      COMPOSE: "${GUIDE_COMPOSE:-docker compose}"
      CA_FILE: "${GUIDE_CA_FILE:-}"
      CONFIG_FILE: deploy/test-cluster/tidegate.toml
    volumes: ["config:/config:ro", "secrets:/run/secrets:ro"]

volumes:
  config: {}
  secrets: {}
  state: {}
