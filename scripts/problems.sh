#!/usr/bin/env bash
# Tests what the status page and `tidegate top` say about a tier of three with mosquitto: [TIDEGATE=path] scripts/problems.sh COMMAND
#
#   healthy [SECONDS]     upgrades, reloads, `empty` and `level` for an hour; fails on any problem
#   incidents [NAME]...   fifteen incidents; fails unless the worst cause comes first, and is gone within 30 s of its repair
#   screenshot [FILE]     writes docs/status-page.png
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"
case ${1:-} in
    healthy) ;;
    incidents | screenshot)
        need "${BROWSER_PACKAGES[@]}" mosquitto_sub=mosquitto-clients
        need_python
        ;;
    *) sed -n '2,6s/^# \?//p' "$0" >&2 && exit 2 ;;
esac
launch "problems.$1" "${@:2}"
