"""Tests of the parts that need no broker or balancer. scripts/test.sh runs them."""
