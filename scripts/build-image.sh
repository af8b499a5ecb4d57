#!/usr/bin/env bash
# Builds the static binary and the container image: ./scripts/build-image.sh [--binary FILE] [--tag TAG] [--no-sbom]
#
# --binary FILE  uses this binary. If it is not static, its libraries are copied into the image. Do not release such an image.
# --tag TAG      names the image [default: tidegate:latest]
# --no-sbom      leaves out the bill of materials, which needs Cargo
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/common.sh
. scripts/lib/common.sh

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

binary=${binary:-$(build_shipped)}

context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
mkdir -p "$context/rootfs/etc/tidegate"
install -m 0755 "$binary" "$context/rootfs/tidegate"
copy_libraries "$context/rootfs" "$binary"
if [ "$sbom" = yes ]; then
    need python3=python3
    python3 scripts/package/sbom.py "$binary" >"$context/rootfs/sbom.cdx.json"
    chmod 0644 "$context/rootfs/sbom.cdx.json"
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
build_image "$tag" deploy/Dockerfile "$context"
if [ "$tag" = tidegate:latest ]; then
    # The Kubernetes manifests use the version as the tag.
    docker tag "$tag" "tidegate:$("$binary" version | cut -d ' ' -f 2)"
fi
printf '%s: %s bytes\n' "$tag" "$(docker image inspect --format '{{.Size}}' "$tag")"
