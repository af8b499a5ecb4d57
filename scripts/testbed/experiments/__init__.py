"""Measurements of whole tiers under the load of examples/loadgen. All counts come from the brokers and the clients."""
