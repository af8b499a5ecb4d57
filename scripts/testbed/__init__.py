"""Real brokers, balancers and clients on loopback addresses. Needs only Python's standard library.

    mqtt, connection      packets, and one connection that carries them
    client, backend       a device that connects through a tier; the application that is connected to the brokers themselves
    process, broker       child processes; mosquitto
    tier                  what a tier of balancers can do; tidegate and haproxy implement it
    ledger                the record of connections, messages and presence
    site                  brokers, a tier and clients together
    script, generator     what happens to a site, as data; made from a seed
    player, outcomes      plays a script and measures; compares the measurements of two sites
    runs                  runs a command once for each seed, each in its own network namespace
    compare, level        the commands, started by scripts/compare.sh and scripts/level.sh

Everything is measured at the clients and at the brokers, never by asking the balancer.
"""
