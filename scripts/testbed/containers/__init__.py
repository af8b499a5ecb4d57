"""Tests in containers, whose images images.sh builds.

test_scenarios    failures of a tier, which scripts/test-cluster.sh has started
test_memory       one balancer with a memory limit; `storm` has its clients
"""
