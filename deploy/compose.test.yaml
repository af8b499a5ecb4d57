# The cluster on which scripts/test-cluster.sh tests failures: the topology of deploy/compose.yaml, with images that need
# no registry. Not for users.
#
# Three networks, so that a test can cut a single path of an instance:
#   front  clients to instances      back  instances to brokers      peers  instances to each other
# Subnets are fixed, so that a reconnected instance can get its previous address again.

services:
  broker:
    image: tidegate-test-broker:latest
    networks:
      back:
        aliases: [brokers.test]

  tidegate:
    image: "${TIDEGATE_IMAGE:-tidegate:latest}"
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    stop_grace_period: 20s
    volumes:
      - "${TIDEGATE_TEST_CONFIG:-../scripts/testbed/containers}:/etc/tidegate:ro"
    healthcheck:
      test: ["CMD", "/tidegate", "status"]
      interval: 1s
      timeout: 2s
      retries: 2
    networks:
      front:
        aliases: [tidegate.test]
      back: {}
      peers:
        aliases: [tier.test]

networks:
  front:
    ipam: {config: [{subnet: 10.213.1.0/24}]}
  back:
    ipam: {config: [{subnet: 10.213.2.0/24}]}
  peers:
    ipam: {config: [{subnet: 10.213.3.0/24}]}
