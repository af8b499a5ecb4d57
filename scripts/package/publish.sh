#!/usr/bin/env bash
# Publishes a tag's files as a release on GitHub, and its images under one name: ./scripts/package/publish.sh FOLDER...
#
# Each folder is what scripts/release.sh has written for one processor. Needs gh and Docker with buildx, both logged in. It can be repeated.
# GITHUB_REPOSITORY  OWNER/NAME, as GitHub Actions sets it
# GITHUB_REF_NAME    the tag
# REGISTRY           [default: ghcr.io]
set -euo pipefail
[ $# -gt 0 ] || { sed -n 2,7p "$0" >&2 && exit 64; }
repository=${GITHUB_REPOSITORY:?name the repository as OWNER/NAME}
tag=${GITHUB_REF_NAME:?name the tag}
version=${tag#v}
# GitHub allows capitals in a repository's name, and a registry does not.
image=${REGISTRY:-ghcr.io}/${repository,,}

files=$(mktemp -d)
trap 'rm -rf "$files"' EXIT
for folder in "$@"; do
    (cd "$folder" && sha256sum -c SHA256SUMS)
    compgen -G "$folder/tidegate-$version-*image.tar" >/dev/null || { printf '%s has no image of %s\n' "$folder" "$version" >&2 && exit 1; }
    # All folders have the same chart.
    cp "$folder"/tidegate[-_]"$version"* "$files"
done
(cd "$files" && sha256sum -- tidegate* >SHA256SUMS)

# The images come first, so that a release never names one that is missing.
parts=()
for archive in "$files"/*-image.tar; do
    loaded=$(docker load --quiet --input "$archive" | sed -n 's/^Loaded image: //p')
    part=$image:$version-$(docker image inspect --format '{{.Architecture}}' "$loaded")
    docker tag "$loaded" "$part"
    docker push "$part"
    parts+=("$part")
done
# `docker manifest create` refuses the images that Docker 29 pushes.
docker buildx imagetools create --tag "$image:$version" --tag "$image:latest" "${parts[@]}"

# It exists if the tag was made on GitHub's page for releases.
if gh release view "$tag" --repo "$repository" >/dev/null 2>&1; then
    gh release upload "$tag" --repo "$repository" --clobber "$files"/*
else
    manual=${GITHUB_SERVER_URL:-https://github.com}/$repository/blob/$tag/docs
    gh release create "$tag" --repo "$repository" --verify-tag --title "tidegate $version" --notes-file - "$files"/* <<NOTES
Before you upgrade, read the [changelog](${manual%/docs}/CHANGELOG.md). The manual describes [the files]($manual/install.md#release-files).

The image is for x86-64 and arm64: \`docker pull $image:$version\`
NOTES
fi
