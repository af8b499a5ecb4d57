"""The tier's own name, behind a root zone and Debian's resolvers. `scripts/testbed.sh names` runs it.

dns         a stub resolver, the root server, and the four resolvers
world       a tier with [name_server], and clients that use one address of its name
clients     scenarios: what clients see when an instance dies, stops or is hidden; levelling; old TLS
servers     scenarios: what resolvers see, also in a partition, after an outage and under a flood
"""
