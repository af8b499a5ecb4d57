"""Incidents that are played to a Prometheus, and the tests of the alert rules that are generated from its recordings."""
