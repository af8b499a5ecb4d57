#!/usr/bin/env bash
# Tests the tier's own name with Debian's resolvers and real clients: scripts/names.sh [SCENARIO]... [--jobs N]
#
# Exits with 0 if all scenarios pass, with 1 if one does not, and with 2 if one has no result. `--help` lists them.
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"
need nsd=nsd unbound=unbound named=bind9 kresd=knot-resolver dnsmasq=dnsmasq-base dig=bind9-dnsutils dnsperf=dnsperf \
    zonemaster-cli=zonemaster-cli cc=gcc javac=default-jdk-headless /usr/include/MQTTAsync.h=libpaho-mqtt-dev || exit 2

export NAME_PROGRAMS=$TIDEGATE_TOOLS/names
mkdir -p "$NAME_PROGRAMS" "$TIDEGATE_TOOLS_ROOT/usr"
LIBRARY_PATH=$LD_LIBRARY_PATH cc -I "$(dirname "$(packaged /usr/include/MQTTAsync.h)")" -o "$NAME_PROGRAMS/with_paho" \
    "$scripts_dir/testbed/programs/with_paho.c" -lpaho-mqtt3as
javac -d "$NAME_PROGRAMS" "$scripts_dir/testbed/programs/OneAddress.java"
find_programs
# Knot Resolver and Zonemaster only find their modules in /usr. This run alone sees the unpacked ones there.
# shellcheck disable=SC2016 # The inner shell expands it.
exec unshare --mount sh -ec 'mount -t overlay -o "lowerdir=/usr:$0/usr" unpacked /usr; exec "$@"' "$TIDEGATE_TOOLS_ROOT" \
    python3 -u -m testbed.names "$@"
