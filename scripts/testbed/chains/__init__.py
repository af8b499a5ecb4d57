"""Chains of certificates of clients and brokers, good and bad, with HAProxy as the reference.

der, extensions       the encoding of values and names; the extensions of X.509
chain                 certificates, and who has which of them, as data
arrangements          how certificates are related, and which of them are in client_ca or are sent
deviations            what can be unusual about one certificate
kinds                 the named chains, and those made from a seed
pki                   signs the certificates and revocation lists
client                sends a chain, and waits for the CONNACK
servers               HAProxy and tidegate, each with a port for every client_ca
brokers               brokers that send the chains, and both servers in front of them
verdict, differences  the rule; the known differences, with the words of the manual

Both servers have the same files, HAProxy with `verify required`, and a client has got in when it receives the broker's CONNACK. A named
chain has one deviation at one place, and a seed combines up to three. No chain has an expected result of its own.
A broker sends each chain without revocation lists, too, with serverAuth for clientAuth and its address as a name.

A run fails if only one server serves a chain, unless `differences` lists that. It also fails if the words that an entry quotes are gone
from the manual, or if no chain needs the entry any more. With RELEASED, a chain that both HAProxy and that release serve may only be lost
by an entry that is marked as new.

A second fault must not hide behind a known difference. So if only tidegate serves a chain, the test repairs what the manual allows, and
`openssl verify` has to accept the result; with `-partial_chain` for an intermediate that is in client_ca without its root.
"""
