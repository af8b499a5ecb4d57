#!/usr/bin/env bash
# Closes the connections of real client libraries in each planned way, and fails if one does not come back by itself.
#
#   scripts/libraries.sh [KIND]... [--jobs N]
#
# The libraries for C and Node.js are Debian's. Those for Python are installed into target/libraries; delete it to get their latest releases.
set -euo pipefail
scripts=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=scripts/lib.sh
. "$scripts/lib.sh"
need mosquitto=mosquitto haproxy=haproxy ip=iproute2 nft=nftables openssl=openssl python3=python3 cc=gcc node=nodejs
# These packages have no command to test for.
[ -e /usr/include/mosquitto.h ] || need mosquitto-headers=libmosquitto-dev
[ -e /usr/include/MQTTAsync.h ] || need paho-headers=libpaho-mqtt-dev
[ -e /usr/share/nodejs/mqtt ] || need mqtt-js=node-mqtt
python3 -m pip --version >/dev/null 2>&1 || need pip-module=python3-pip

export LIBRARIES=${CARGO_TARGET_DIR:-$scripts/../target}/libraries
mkdir -p "$LIBRARIES"
[ -d "$LIBRARIES/python" ] || python3 -m pip install --quiet --target "$LIBRARIES/python" 'paho-mqtt>=2' gmqtt
cc -o "$LIBRARIES/with_libmosquitto" "$scripts/testbed/programs/with_libmosquitto.c" -lmosquitto
cc -o "$LIBRARIES/with_paho" "$scripts/testbed/programs/with_paho.c" -lpaho-mqtt3as

# shellcheck source=scripts/testbed/launch.sh
. "$scripts/testbed/launch.sh"
launch libraries "$@"
