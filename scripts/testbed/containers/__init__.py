"""Failures of a tier in containers, which scripts/test-cluster.sh has started."""
