#!/usr/bin/env bash
# Builds the files of a release and tests the tarball outside of the checkout:
# ./scripts/package/test-release.sh [--arm64] [--binary FILE] [--out FOLDER | --files FOLDER]
#
# Tests the checksums, the licences, the links of the manual, `check` with all examples, and a client that connects to a broker.
# scripts/package/test-deb.sh does the same with the Debian package and the image.
# --arm64 tests the files for that under qemu-user, and also sends messages over TLS through a tier of three.
# --out leaves the files there. --files tests those that scripts/release.sh has written, and builds none.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/lib/common.sh
. scripts/lib/common.sh
# shellcheck source=scripts/package/architecture.sh
. scripts/package/architecture.sh

options=()
files=""
is_built=no
while [ $# -gt 0 ]; do
    case $1 in
    --arm64) export TIDEGATE_ARCHITECTURE=aarch64 && shift ;;
    --out) files=$2 && shift 2 ;;
    --files) files=$2 && is_built=yes && shift 2 ;;
    *) options+=("$1") && shift ;;
    esac
done
need mosquitto=mosquitto mosquitto_pub=mosquitto-clients python3=python3 dpkg-deb=dpkg
choose_architecture
folder=$(mktemp -d)
files=$(realpath --canonicalize-missing "${files:-$folder/files}")
# shellcheck disable=SC2046 # One word per job.
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$folder"' EXIT
fail() { printf 'FAILED: %s\n' "$1" >&2 && exit 1; }

if [ "$is_built" = no ]; then
    ./scripts/release.sh --out "$files" "${options[@]}" >"$folder/log" 2>"$folder/errors" || { cat "$folder"/{log,errors} && exit 1; }
    tail -n 1 "$folder/errors" | grep --quiet "^the release gate has" || fail "release.sh does not report the release gate"
fi
(cd "$files" && sha256sum --check --quiet SHA256SUMS)
[ -z "$(find "$files" -type f ! -perm -o=r)" ] || fail "other users cannot read all files"
tar --extract --gzip --to-stdout --file "$files"/tidegate-*.tgz tidegate/files/rules.yml | cmp - deploy/prometheus/rules.yml
mkdir "$folder/there"
tar --extract --gzip --file "$files"/tidegate-*-"$architecture"-linux.tar.gz --directory "$folder/there" --strip-components 1

# One phrase from the licence of each library that is no Rust crate, and the name of a crate.
licenses=$folder/there/licenses
for phrase in "GNU LESSER GENERAL PUBLIC LICENSE" "Jason Evans" "AWS-LC" "For Zstandard software" "Rust's standard library" "rustls 0."; do
    grep --quiet --fixed-strings "$phrase" "$licenses/libraries.txt" || fail "the licences lack: $phrase"
done
if grep --before-context 6 "lacked the text" "$licenses/libraries.txt"; then fail "a library has no licence text"; fi
[ -s "$licenses/rust-standard-library.html" ] || fail "the notices of Rust's standard library are missing"
dpkg-deb --extract "$files"/tidegate_*_"$debian_architecture".deb "$folder/package"
diff --recursive "$licenses" "$folder/package/usr/share/doc/tidegate/licenses" || fail "the package has other licences"
for archive in "$files"/tidegate-*-image.tar; do
    # Without an engine there is none, and release.sh has reported that.
    [ -e "$archive" ] || continue
    image=$(docker load --quiet --input "$archive" | sed -n 's/^Loaded image: //p')
    [ "$(docker image inspect --format '{{.Architecture}}' "$image")" = "$debian_architecture" ] || fail "the image is for another processor"
    container=$(docker create --platform "linux/$debian_architecture" "$image")
    docker cp "$container:/licenses" "$folder/image-licenses" || true
    docker rm "$container" >/dev/null
    diff --recursive --exclude LICENSE --exclude 'ca-certificates.txt' "$licenses" "$folder/image-licenses" || fail "the image has other licences"
done

if [ "${#emulator[@]}" -gt 0 ]; then
    printf '#!/bin/sh\nexec %s "%s" "$@"\n' "${emulator[*]}" "$folder/there/tidegate" >"$folder/emulated"
    chmod +x "$folder/emulated"
    need ip=iproute2 openssl=openssl
    need_python
    TIDEGATE=$folder/emulated python3 -m pytest --verbose scripts/testbed/acceptance/test_tier.py
fi
cd "$folder/there"

python3 - <<'PYTHON'
import pathlib
import re

for page in pathlib.Path().rglob("*.md"):
    for link in re.findall(r"\]\(([^)#]+)", page.read_text(encoding="utf-8")):
        if not link.startswith(("http://", "https://")) and not (page.parent / link).exists():
            raise SystemExit(f"{page} links to {link}, which is not in the package")
PYTHON

"${emulator[@]}" ./tidegate check -c config/minimal.toml
"${emulator[@]}" ./tidegate check -c config/tidegate.toml
mosquitto -p 18831 >broker.log 2>&1 &
cat >here.toml <<'TOML'
[admin]
bind = "127.0.0.1:18832"
[[listeners]]
bind = "127.0.0.1:18833"
[pools.brokers]
endpoints = ["127.0.0.1:18831"]
TOML
"${emulator[@]}" ./tidegate run -c here.toml >tidegate.log &
for _ in $(seq 100); do
    if mosquitto_pub -h 127.0.0.1 -p 18833 -t there -m message -q 1 2>/dev/null; then
        printf 'the tarball serves a client; %s\n' "$(cd "$files" && wc -c -- tidegate* | tr -s ' \n' ' ')"
        exit 0
    fi
    sleep 0.1
done
cat tidegate.log broker.log
exit 1
