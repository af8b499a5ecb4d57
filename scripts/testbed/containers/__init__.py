"""Tests in containers, whose images images.sh builds.

test_scenarios    failures of a tier, which scripts/test-cluster.sh has started
test_compose      the test cluster and deploy/compose.yaml; `host` has their user and clients
test_dockerfile   the image that is built from source
test_memory       one balancer with a memory limit; `storm` has its clients
"""
