# Replaces the brokers of the test cluster with three EMQX nodes:
#   docker compose -f compose.yaml -f compose.emqx.yaml up
#
# From 5.9 on, EMQX forms no cluster without a licence, so use one node, 5.8, or a licence (docs/emqx.md).
#
# deploy/compose.yaml explains the settings of the nodes, and the instances use its configuration file.
# EMQX's dashboard is at http://127.0.0.1:18084, because a broker on this host may have port 18083. This prints the password of `admin`:
#   docker compose -f compose.yaml -f compose.emqx.yaml exec broker-1 cat /run/emqx-secrets/password

x-node: &node
  image: "${EMQX_IMAGE:-emqx/emqx:5.8.9}"
  # The service `config` makes the two secrets. Docker 29 starts a container with a limit of 1024 open files, and each client needs one.
  command:
    - sh
    - -ec
    - |
      EMQX_NODE__COOKIE=$$(cat /run/emqx-secrets/cookie)
      EMQX_DASHBOARD__DEFAULT_PASSWORD=$$(cat /run/emqx-secrets/password)
      export EMQX_NODE__COOKIE EMQX_DASHBOARD__DEFAULT_PASSWORD
      ulimit -n "$$(ulimit -Hn)"
      exec /opt/emqx/bin/emqx foreground

x-node-settings: &node-settings
  EMQX_NAME: emqx
  EMQX_CLUSTER__DISCOVERY_STRATEGY: static
  EMQX_CLUSTER__STATIC__SEEDS: "[emqx@node1.emqx.internal,emqx@node2.emqx.internal,emqx@node3.emqx.internal]"
  EMQX_AUTHORIZATION__NO_MATCH: deny
  EMQX_LISTENERS__TCP__DEFAULT__PROXY_PROTOCOL: "true"

x-instance: &instance
  environment: {TIDEGATE_CONFIG: /etc/tidegate/emqx.toml}

services:
  broker-1:
    <<: *node
    environment: {<<: *node-settings, EMQX_HOST: node1.emqx.internal}
    networks: {default: {aliases: [emqx, node1.emqx.internal]}}
    ports: ["127.0.0.1:18084:18083"]
    volumes: ["emqx-1:/opt/emqx/data", "emqx-secrets:/run/emqx-secrets:ro"]
  broker-2:
    <<: *node
    environment: {<<: *node-settings, EMQX_HOST: node2.emqx.internal}
    networks: {default: {aliases: [emqx, node2.emqx.internal]}}
    ports: ["127.0.0.1:18085:18083"]
    volumes: ["emqx-2:/opt/emqx/data", "emqx-secrets:/run/emqx-secrets:ro"]
  broker-3:
    <<: *node
    environment: {<<: *node-settings, EMQX_HOST: node3.emqx.internal}
    networks: {default: {aliases: [emqx, node3.emqx.internal]}}
    ports: ["127.0.0.1:18086:18083"]
    volumes: ["emqx-3:/opt/emqx/data", "emqx-secrets:/run/emqx-secrets:ro"]
  hub:
    scale: 0

  lb-1: *instance
  lb-2: *instance
  lb-3: *instance
  config:
    # If these are empty, each cluster gets random ones.
    environment: {EMQX_COOKIE: "${EMQX_COOKIE:-}", EMQX_DASHBOARD_PASSWORD: "${EMQX_DASHBOARD_PASSWORD:-}"}
    volumes: ["./deploy/compose:/emqx:ro,z", "emqx-secrets:/emqx-secrets"]
  guide:
    environment:
      COMPOSE: "${GUIDE_COMPOSE:-docker compose -f compose.yaml -f compose.emqx.yaml}"
      CONFIG_FILE: deploy/compose/tidegate.toml

volumes:
  emqx-1: {}
  emqx-2: {}
  emqx-3: {}
  emqx-secrets: {}
