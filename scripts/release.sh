#!/usr/bin/env bash
# Builds all files of a release: ./scripts/release.sh [--guided | --unguided] [--arm64] [--binary FILE] [--out FOLDER]
#
# These are a tarball with a static binary, the Debian package, the image, the Helm chart, a bill of materials and checksums. The
# first three contain the licences of the libraries. The version comes from Cargo.toml.
# --binary uses an existing binary; if it is not static, it needs the libraries of this host.
# --arm64 builds for that on another host. That needs the Rust target aarch64-unknown-linux-gnu, or micromamba.
# The build is profile-guided where the toolchain can do that, and then has to pass the untimed acceptance tests. With --guided, the script
# fails where it cannot. --unguided takes a third of the time.
# The first and the last line say whether the release gate, scripts/test.sh --release, has passed on this commit.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/common.sh
. scripts/lib/common.sh
# shellcheck source=scripts/package/architecture.sh
. scripts/package/architecture.sh
# shellcheck source=scripts/package/profile-guided.sh
. scripts/package/profile-guided.sh

binary=""
guidance=where-possible
out=""
while [ $# -gt 0 ]; do
    case $1 in
    --arm64) export TIDEGATE_ARCHITECTURE=aarch64 && shift ;;
    --guided) guidance=required && shift ;;
    --unguided) guidance=off && shift ;;
    --binary) binary=$2 && shift 2 ;;
    --out) out=$2 && shift 2 ;;
    *) sed -n 2,10p "$0" >&2 && exit 64 ;;
    esac
done
need python3=python3 dpkg-deb=dpkg objdump=binutils
gate=$(./scripts/test.sh --release --status | tail -n 1) || true
printf '%s\n' "$gate" >&2
choose_architecture
# A folder has the files of one architecture.
out=${out:-${CARGO_TARGET_DIR:-target}/release-files${rust_target:+-$architecture}}

if [ "$guidance" = required ] && [ -n "$rust_target$binary" ]; then
    printf -- '--guided builds for this host, so it excludes --arm64 and --binary\n' >&2 && exit 64
fi
obstacle=""
if [ "$guidance" != off ] && [ -z "$binary" ]; then
    if [ -n "$rust_target" ]; then obstacle="only an $architecture host can train it"; else obstacle=$(guidance_obstacle); fi
    if [ -z "$obstacle" ] && ! ./scripts/test.sh tools; then obstacle="the programs for its training and its tests are missing"; fi
    if [ -z "$obstacle" ]; then
        binary=$(build_guided)
        # The gates have tested another build of this source.
        TIDEGATE=$binary ./scripts/test.sh untimed
    else
        printf 'no profile-guided build: %s\n' "$obstacle" >&2
        [ "$guidance" != required ] || exit 1
    fi
fi
binary=${binary:-$(build_shipped "$rust_target")}
version=$("${emulator[@]}" "$binary" version | cut -d ' ' -f 2)
name=tidegate-$version-$architecture-linux

mkdir -p "$out"
# Nothing else is deleted: --out may name any folder.
rm -f "$out"/tidegate[-_]"$version"* "$out/SHA256SUMS"
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
root=$stage/$name
mkdir -p "$root/man" "$root/completions"
install -m 0755 "$binary" "$root/tidegate"
"$strip" "$root/tidegate"
"${emulator[@]}" "$binary" man "$root/man"
for shell in bash zsh fish; do
    "${emulator[@]}" "$binary" completions "$shell" >"$root/completions/tidegate.$shell"
done
python3 scripts/package/package-files.py "$root"
python3 scripts/package/licenses.py "$root/licenses" ${rust_target:+"$rust_target"}
tar --create --gzip --owner 0 --group 0 --file "$out/$name.tar.gz" --directory "$stage" "$name"

# A chart's package is a tarball of its folder.
tar --create --gzip --owner 0 --group 0 --file "$out/tidegate-$version.tgz" --directory deploy/helm tidegate

./scripts/build-deb.sh --binary "$binary" --out "$out"
python3 scripts/package/sbom.py "$root/tidegate" ${rust_target:+"$rust_target"} >"$out/$name.cdx.json"
if engine_for "the image of a release"; then
    # An image for another processor must not replace the one that runs here.
    variant=$version${rust_target:+-$debian_architecture}
    ./scripts/build-image.sh --binary "$binary" --tag "tidegate:$variant"
    # With --output, only its owner could read the file.
    docker save "tidegate:$variant" >"$out/tidegate-$variant-image.tar"
fi
cd "$out"
sha256sum -- tidegate[-_]"$version"* >SHA256SUMS
printf '%s:\n' "$out"
wc -c -- tidegate[-_]"$version"* SHA256SUMS
# Again, because the first messages are far above.
[ -z "$obstacle" ] || printf 'the binary is not profile-guided, so it needs more CPU time than a guided one: %s\n' "$obstacle" >&2
printf '%s\n' "$gate" >&2
