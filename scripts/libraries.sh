#!/usr/bin/env bash
# Closes the connections of real client libraries in each planned way, and fails if one does not come back by itself.
#
#   scripts/libraries.sh [KIND]... [--jobs N]
#
# The libraries for C and Node.js are Debian's. Those for Python are from PyPI.
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"
# Debian's Node.js only runs where it is installed.
command -v node >/dev/null || { printf 'missing, install it first: nodejs\n' >&2 && exit 2; }
need /usr/include/mosquitto.h=libmosquitto-dev /usr/include/MQTTAsync.h=libpaho-mqtt-dev /usr/share/nodejs/mqtt=node-mqtt
need_python
need_python "$scripts_dir/testbed/programs/requirements.txt"

export LIBRARIES=$target_dir/libraries CPATH=$TIDEGATE_TOOLS_ROOT/usr/include LIBRARY_PATH=$LD_LIBRARY_PATH
export NODE_PATH=/usr/share/nodejs:/usr/lib/nodejs:$TIDEGATE_TOOLS_ROOT/usr/share/nodejs
mkdir -p "$LIBRARIES"
cc -o "$LIBRARIES/with_libmosquitto" "$scripts_dir/testbed/programs/with_libmosquitto.c" -lmosquitto
cc -o "$LIBRARIES/with_paho" "$scripts_dir/testbed/programs/with_paho.c" -lpaho-mqtt3as

launch libraries "$@"
