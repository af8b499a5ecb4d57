"""Real brokers, balancers and clients on loopback addresses. Only the tests need more than Python's standard library.

The parts:
    mqtt, stream, connection    packets; TCP, TLS and WebSocket; one MQTT connection
    client, backend, rude       a device that connects through a tier; the application at the brokers themselves; clients that misbehave
    crowd                       many plain connections that count refusals and losses
    subscribers                 clients that subscribe to one topic and connect again; counts missed messages and wills
    process, broker, firewall   child processes; mosquitto; faults of the network
    fake_broker, proxy_header   a broker with faults, and the headers that it reads
    emqx_node, emqx_answers     lets a mosquitto pass for a node of EMQX; what the API of a real one answers
    instance, certificates      one tidegate with its API and commands; a certificate authority
    tier, closes                what a tier of balancers can do, which tidegate and haproxy implement; the kinds of planned close
    ledger                      the record of connections, logins, messages and wills
    site                        brokers, a tier and clients together
    cluster, node               a site whose brokers share their sessions; one of them, which can stall and be slow to log in
    script, generator           sites, clients and what happens to them, as data; made from a seed
    guarantees                  finds in a ledger what a planned close must not do
    loadgen                     brokers and clients in Rust, for loads that Python cannot make
    machine                     the files of unpacked packages, and the list of skipped tests
    browser                     Chromium, for the status page
    runs                        runs a command once for each seed, each in its own network namespace

scripts/testbed.sh lists and runs the commands. Their modules, and those that only they use:
    acceptance/  acceptance, acme     the acceptance tests, for pytest
    compare      compare              player plays a script; measure and contention turn its ledger into figures;
                                      outcomes and balance compare two sites
    closing      compare closes
    separate/    compare separate     brokers that share nothing: backups, sticky clients, changing addresses
    distance/    distance
    large/       large                one instance at full size, in an emulated guest
    chains/      chains               client certificates, good and bad
    bench/       bench, instructions
    experiments/ fairness, storm, scale, split, ports, cluster-cost
    containers/  cluster, memory      also for scripts/package/test-deb.sh
    emqx/        emqx                 real EMQX nodes in containers
    test_page    page
    guide/       guide
    nemesis      soak                 faults, invariants, resources
    libraries    libraries            programs/ has a client for each library
The others have the name of their command.

In the comparisons, harm is measured at the clients and at the brokers, never by asking the balancer.
"""
