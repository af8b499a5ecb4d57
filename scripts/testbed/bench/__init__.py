"""The cost of one instance, beside HAProxy and NGINX. Their configurations and the stored figures are in scripts/bench."""
