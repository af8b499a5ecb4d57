#!/usr/bin/env bash
# Runs a command while the ports of a workstation's usual servers are in use: with-usual-ports-taken.sh COMMAND...
set -euo pipefail
# shellcheck source=scripts/lib/tools.sh
. "$(dirname "$0")/tools.sh"
need python3=python3
# By its own path, because pyenv's python3 would put itself before the virtual environment in the command's PATH.
python=$(python3 -c 'import sys; print(sys.executable)')
exec "$python" "$scripts_dir/lib/usual_ports.py" "$@"
