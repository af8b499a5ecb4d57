"""Chains of client certificates, good and bad, with HAProxy as the reference.

der, extensions       the encoding of values and names; the extensions of X.509
chain                 certificates, and who has which of them, as data
arrangements          how certificates are related, and which of them are in client_ca or are sent
deviations            what can be unusual about one certificate
kinds                 the named chains, and those made from a seed
pki                   signs the certificates and revocation lists
client                sends a chain, and waits for the CONNACK
servers               HAProxy and tidegate, each with a port for every client_ca
verdict, differences  the rule; the known differences, with the words of the manual
"""
