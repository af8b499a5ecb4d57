# The brokers of `scripts/compose.sh up --emqx`. The instances then use deploy/compose/tidegate.toml.

services:
  broker:
    extends: {file: ../compose.yaml, service: emqx}
    restart: "no"
    networks:
      default:
        aliases: [emqx]
