"""Real TLS libraries as devices, with HAProxy as the reference. Their programs are in programs/devices, and build.sh builds them.

settings              what a device can be set to, and the codes of TLS
libraries             which of the settings each library has
pki                   the certificates of the servers, and ordinary and odd ones for devices
combination           a device and a listener, made from a seed
program               the protocol of the client programs
tap, hello            a relay that records the beginning of each connection; what the hellos in it offer and choose
servers               HAProxy, tidegate and mosquitto, each with a port for every kind of listener
matrix                runs a combination against all of them
verdict               the rules, and the exceptions to them
report, page          the output of a run; the table in docs/certificates.md
resumption            sessions that move between instances, and the round trips of a handshake
"""
