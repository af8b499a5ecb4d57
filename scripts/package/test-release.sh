#!/usr/bin/env bash
# Builds the files of a release and tests the tarball outside of the checkout:
# ./scripts/package/test-release.sh [--binary FILE] [--out FOLDER]
#
# Tests the checksums, the links of the manual, `check` with all examples, and a client that connects to a broker.
# scripts/package/test-deb.sh does the same with the Debian package and the image.
# --out leaves the files there.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/lib/common.sh
. scripts/lib/common.sh

need mosquitto=mosquitto mosquitto_pub=mosquitto-clients python3=python3
folder=$(mktemp -d)
files=$folder/files
for argument in "$@"; do
    if [ "${previous-}" = --out ]; then files=$argument; fi
    previous=$argument
done
# shellcheck disable=SC2046 # One word per job.
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$folder"' EXIT
./scripts/release.sh --out "$files" "$@" >"$folder/log" 2>"$folder/errors" || { cat "$folder"/{log,errors} && exit 1; }
tail -n 1 "$folder/errors" | grep --quiet "^the release gate has" || { printf 'release.sh does not report the release gate\n' >&2 && exit 1; }
(cd "$files" && sha256sum --check --quiet SHA256SUMS)
tar --extract --gzip --to-stdout --file "$files"/tidegate-*.tgz tidegate/files/rules.yml | cmp - deploy/prometheus/rules.yml
mkdir "$folder/there"
tar --extract --gzip --file "$files"/tidegate-*-linux.tar.gz --directory "$folder/there" --strip-components 1
cd "$folder/there"

python3 - <<'PYTHON'
import pathlib
import re

for page in pathlib.Path().rglob("*.md"):
    for link in re.findall(r"\]\(([^)#]+)", page.read_text(encoding="utf-8")):
        if not link.startswith(("http://", "https://")) and not (page.parent / link).exists():
            raise SystemExit(f"{page} links to {link}, which is not in the package")
PYTHON

./tidegate check -c config/minimal.toml
./tidegate check -c config/tidegate.toml
mosquitto -p 18831 >broker.log 2>&1 &
cat >here.toml <<'TOML'
[admin]
bind = "127.0.0.1:18832"
[[listeners]]
bind = "127.0.0.1:18833"
[pools.brokers]
endpoints = ["127.0.0.1:18831"]
TOML
./tidegate run -c here.toml >tidegate.log &
for _ in $(seq 100); do
    if mosquitto_pub -h 127.0.0.1 -p 18833 -t there -m message -q 1 2>/dev/null; then
        printf 'the tarball serves a client; %s\n' "$(tail -n 4 ../log | tr -s ' \n' ' ')"
        exit 0
    fi
    sleep 0.1
done
cat tidegate.log broker.log
exit 1
