#!/usr/bin/env bash
# Opens the status page of a running tier in Chromium, and tests what it shows: [TIDEGATE=path] scripts/test-page.sh [PYTEST OPTION]...
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"
find_programs
need "${BROWSER_PACKAGES[@]}"
need_python
in_namespace python3 -m pytest "$scripts_dir/testbed/test_page.py" "$@"
