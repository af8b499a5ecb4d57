"""The differential test of `tidegate import` and `tidegate init --from`, with the real HAProxy and NGINX as the judge.

case                  a configuration with its ports, and the addresses that all configurations use
haproxy, nginx        grammars that make a case from a seed
emqx                  cases like the configurations in EMQX's manual, which have to import without a TODO
pki, brokers          certificates; brokers that record how a client has reached them
probes                clients, and what happens to them
hosts                 the networks of the old host, and a new host for the tier
results               what the two commands have written and said
compare               the command, started by `scripts/testbed.sh imports`
"""
