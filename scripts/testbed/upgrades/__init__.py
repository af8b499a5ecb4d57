"""One script on two tiers of real processes. Only one is upgraded, and both have to give the same answers.

script       the steps of a seed
brokers      the brokers of both tiers, which count wills
devices      the clients of one tier
twin         one tier: its configuration, its commands and its answers
play         carries out a step on both
differences  the answers that may differ
"""
