#!/usr/bin/env bash
# Records incidents on real tiers, and turns the recordings into tests of the alert rules.
#
#   scripts/incidents.sh record FOLDER [--minutes 16] [--only NAME]...
#   scripts/incidents.sh generate FOLDER/recorded.json...                writes deploy/prometheus/incidents.test.yml
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"
case ${1-} in
record)
    find_programs
    need prometheus=prometheus dnsmasq=dnsmasq-base "$FAKETIME=libfaketime"
    TESTBED_NAMESPACE=yes exec unshare --map-root-user --net --mount \
        sh -c 'ip link set lo up && exec python3 -u -m testbed.incidents.record "$@"' sh "${@:2}"
    ;;
generate) exec python3 -m testbed.incidents.promtool "${@:2}" ;;
*) sed -n 2,5p "$0" >&2 && exit 64 ;;
esac
