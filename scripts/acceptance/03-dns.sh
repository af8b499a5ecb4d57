#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_dns.py: [TIDEGATE=path] scripts/acceptance/03-dns.sh [--quick]
exec "$(dirname "$0")/run.sh" test_dns.py "$@"
