"""Tests of the parts that need no process. scripts/test.sh runs them."""
