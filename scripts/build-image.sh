#!/usr/bin/env bash
# Builds the static binary and the container image: ./scripts/build-image.sh [--binary FILE] [--tag TAG] [--no-sbom]
#
# --binary FILE  uses this binary. If it is not static, its libraries are copied into the image. Do not release such an image.
# --tag TAG      names the image [default: tidegate:latest]
# --no-sbom      leaves out the bill of materials and the licences, which need Cargo. Do not release such an image.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/common.sh
. scripts/lib/common.sh
# shellcheck source=scripts/package/architecture.sh
. scripts/package/architecture.sh

binary=""
tag=tidegate:latest
sbom=yes
while [ $# -gt 0 ]; do
    case $1 in
    --binary) binary=$2 && shift 2 ;;
    --tag) tag=$2 && shift 2 ;;
    --no-sbom) sbom=no && shift ;;
    *) sed -n 2,6p "$0" >&2 && exit 64 ;;
    esac
done

rust_target=""
emulator=()
# scripts/release.sh sets it for --arm64.
if [ -n "${TIDEGATE_ARCHITECTURE-}" ]; then choose_architecture; fi
binary=${binary:-$(build_shipped "$rust_target")}

context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
mkdir -p "$context/rootfs/etc/tidegate"
install -m 0755 "$binary" "$context/rootfs/tidegate"
copy_libraries "$context/rootfs" "$binary"
if [ "$sbom" = yes ]; then
    need python3=python3
    python3 scripts/package/sbom.py "$binary" ${rust_target:+"$rust_target"} >"$context/rootfs/sbom.cdx.json"
    licenses=$context/rootfs/licenses
    python3 scripts/package/licenses.py "$licenses" ${rust_target:+"$rust_target"}
    cp LICENSE "$licenses"
    if [ -e /usr/share/doc/ca-certificates/copyright ]; then cp /usr/share/doc/ca-certificates/copyright "$licenses/ca-certificates.txt"; fi
    chmod 0644 "$context/rootfs/sbom.cdx.json" "$licenses"/*
fi
install -m 0644 deploy/image/tidegate.toml "$context/rootfs/etc/tidegate/tidegate.toml"
authorities=/etc/ssl/certs/ca-certificates.crt
# Only the installation of the package makes this file.
[ -e "$authorities" ] || { printf 'missing, install it first: ca-certificates\n' >&2 && exit 1; }
install -D -m 0644 "$authorities" "$context/rootfs$authorities"
# The umask may have made the folders unreadable for other users.
find "$context/rootfs" -type d -exec chmod 0755 {} +
# A new named volume gets the mode of the folder where it is mounted. All users have to be able to write to it.
install -d -m 1777 "$context/rootfs/var/lib/tidegate" "$context/rootfs/run/tidegate"
if [ -n "$rust_target" ]; then export DOCKER_DEFAULT_PLATFORM=linux/$debian_architecture; fi
build_image "$tag" deploy/Dockerfile "$context"
if [ "$tag" = tidegate:latest ]; then
    # The Kubernetes manifests use the version as the tag.
    docker tag "$tag" "tidegate:$("${emulator[@]}" "$binary" version | cut -d ' ' -f 2)"
fi
printf '%s: %s bytes\n' "$tag" "$(docker image inspect --format '{{.Size}}' "$tag")"
