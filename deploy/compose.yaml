# A tier of three instances in front of three EMQX nodes. README.md in this directory has the commands and the ports.
#
# Works with Compose 1.29 and with the plugin. There is no "version", because the plugin warns about it.

# By default, Docker keeps a container's whole log, and the access log has a line for each connection.
x-logging: &logging
  driver: json-file
  options: {max-size: 100m, max-file: "5"}

x-emqx: &emqx
  # From 5.9 on, EMQX forms no cluster without a licence, so use one node, 5.8, or a licence (docs/emqx.md).
  image: "${EMQX_IMAGE:-emqx/emqx:5.8.9}"
  # Each client needs an open file. Docker 29 starts a container with a limit of 1024, and EMQX does not raise it. This raises it as far as
  # the engine allows. A number in `ulimits` would prevent the start on an engine that allows less.
  command: [sh, -c, 'ulimit -n "$$(ulimit -Hn)"; exec /opt/emqx/bin/emqx foreground']
  healthcheck:
    test: ["CMD", "/opt/emqx/bin/emqx", "ctl", "status"]
    interval: 10s
    timeout: 20s
    retries: 6
  restart: unless-stopped
  logging: *logging
  ports:
    - "127.0.0.1:18083-18092:18083"

x-emqx-settings: &emqx-settings
  EMQX_NAME: emqx
  EMQX_CLUSTER__DISCOVERY_STRATEGY: static
  EMQX_CLUSTER__STATIC__SEEDS: "[emqx@node1.emqx.internal,emqx@node2.emqx.internal,emqx@node3.emqx.internal]"
  # The shared secret of the nodes. scripts/gen-certs.sh writes it and the passwords into .env.
  EMQX_NODE__COOKIE: "${EMQX_COOKIE:?run scripts/gen-certs.sh --containers}"
  EMQX_DASHBOARD__DEFAULT_PASSWORD: "${EMQX_DASHBOARD_PASSWORD:?run scripts/gen-certs.sh --containers}"
  # A stopping node drops its checks before it closes its listener. A client that gets in then can neither publish nor subscribe.
  # Other clients notice nothing, because the last rule of EMQX's own acl.conf allows what no other rule denies.
  EMQX_AUTHORIZATION__NO_MATCH: deny
  # With this, the EMQX listener only accepts connections from the tier.
  EMQX_LISTENERS__TCP__DEFAULT__PROXY_PROTOCOL: "true"

services:
  # EMQX keeps its database under the node's name. By default that contains the address, which can change at each start. So each node is
  # a service with a fixed name. The instances discover all of them by the name `emqx`.
  emqx:
    <<: *emqx
    # Makes Compose refuse --scale, which would start several nodes with one name.
    container_name: "${COMPOSE_PROJECT_NAME:-deploy}-emqx"
    environment: {<<: *emqx-settings, EMQX_HOST: node1.emqx.internal}
    networks: {default: {aliases: [node1.emqx.internal]}}
    volumes: ["emqx-1:/opt/emqx/data"]
  emqx-2:
    <<: *emqx
    environment: {<<: *emqx-settings, EMQX_HOST: node2.emqx.internal}
    networks: {default: {aliases: [emqx, node2.emqx.internal]}}
    volumes: ["emqx-2:/opt/emqx/data"]
  emqx-3:
    <<: *emqx
    environment: {<<: *emqx-settings, EMQX_HOST: node3.emqx.internal}
    networks: {default: {aliases: [emqx, node3.emqx.internal]}}
    volumes: ["emqx-3:/opt/emqx/data"]

  tidegate:
    image: "${TIDEGATE_IMAGE:-tidegate:latest}"
    scale: 3
    # No depends_on: brokers and instances can start in any order.
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    # No ulimits: an instance raises its limit of open files as far as the engine allows. A higher limit here would
    # prevent the start. Each connection needs two descriptors.
    sysctls:
      # Each connection to a broker needs a local port. The default range has 28 thousand per broker.
      net.ipv4.ip_local_port_range: "10240 65535"
      net.core.somaxconn: "16384"
      # Port 53 without a capability.
      net.ipv4.ip_unprivileged_port_start: "53"
    # Longer than drain.timeout.
    stop_grace_period: 60s
    restart: unless-stopped
    logging: *logging
    environment:
      # For commands in the container.
      TIDEGATE_TOKEN_FILE: /run/secrets/admin.token
    volumes:
      # A mount of the file alone would keep the old one when an editor replaces it.
      - ./compose:/etc/tidegate:ro
      # Keeps operators' drains over `down` and `up`. Each instance has its own file in this directory.
      - state:/var/lib/tidegate
    secrets: [admin.token, read.token, gossip.keys, server.crt, server.key]
    healthcheck:
      test: ["CMD", "/tidegate", "status"]
      interval: 5s
      timeout: 2s
      retries: 2
    ports:
      # EMQX accepts every client until you give it an authenticator. Then set this variable to let other hosts in.
      - "${TIDEGATE_MQTT_ADDRESS:-127.0.0.1}:1883-1892:1883"
      - "${TIDEGATE_MQTT_ADDRESS:-127.0.0.1}:8883-8892:8883"
      - "127.0.0.1:9090-9099:9090"

  # The engine picks other ports from the ranges above at each start. This forwarder gives clients on the host ports that stay.
  entry:
    image: "${TIDEGATE_IMAGE:-tidegate:latest}"
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped
    logging: *logging
    environment:
      TIDEGATE_CONFIG: /etc/tidegate/entry.toml
    volumes:
      - ./compose:/etc/tidegate:ro
    tmpfs: ["/var/lib/tidegate:mode=1777"]
    ports:
      - "127.0.0.1:${TIDEGATE_MQTT_PORT:-11880}:1883"
      - "127.0.0.1:${TIDEGATE_TLS_PORT:-18880}:8883"
      - "127.0.0.1:${TIDEGATE_ADMIN_PORT:-19090}:9091"

  prometheus:
    image: "${PROMETHEUS_IMAGE:-prom/prometheus:v2.53.4}"
    profiles: [observe]
    restart: unless-stopped
    logging: *logging
    volumes:
      - ./prometheus:/etc/prometheus:ro
      - prometheus:/prometheus
    secrets: [read.token]
    ports:
      - "127.0.0.1:9100:9090"

  grafana:
    image: "${GRAFANA_IMAGE:-grafana/grafana:11.6.1}"
    profiles: [observe]
    restart: unless-stopped
    logging: *logging
    environment:
      GF_SECURITY_ADMIN_PASSWORD: "${GRAFANA_PASSWORD:?run scripts/gen-certs.sh --containers}"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/tidegate.json
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/tidegate.json:/etc/grafana/dashboards/tidegate.json:ro
    ports:
      - "127.0.0.1:3000:3000"

secrets:
  admin.token: {file: ./secrets/admin.token}
  read.token: {file: ./secrets/read.token}
  gossip.keys: {file: ./secrets/gossip.keys}
  server.crt: {file: ./secrets/server.crt}
  server.key: {file: ./secrets/server.key}

volumes:
  emqx-1: {}
  emqx-2: {}
  emqx-3: {}
  state: {}
  prometheus: {}
