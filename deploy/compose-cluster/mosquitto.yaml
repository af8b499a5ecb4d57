# The default brokers of the test cluster.
#
# mosquitto forms no cluster, and bridges between all brokers would send messages in circles. So each broker has one bridge, to a hub
# that gets no clients. Any broker can then fail without separating the others.

services:
  broker:
    image: tidegate-test-broker:latest
    scale: 3
    volumes:
      - ../../target/compose/config/mosquitto.conf:/mosquitto.conf:ro
  hub:
    image: tidegate-test-broker:latest
