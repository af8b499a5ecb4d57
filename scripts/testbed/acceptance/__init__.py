"""The acceptance tests: tidegate between real clients, brokers and proxies. `scripts/testbed.sh acceptance` runs them with pytest.

    conftest    the fixtures, --quick, and a network namespace for each test
    bed         starts the servers of a test, and waits for conditions
    fleet       devices with sessions and wills that come back by themselves
    paho_device a device of a real client library, and the application at its broker
    traffic     the load during reloads and upgrades
    flood       a flood of connections, as a process of its own
    sensors     clients that publish and close, as a process of their own
    probes      health checks, as a process of their own
    pebble      a CA that speaks ACME, and a proxy that gives it faults
    programs/   clients in other languages

A test waits for conditions. It lets time pass only to show that something does not happen, or to measure a rate.
"""
