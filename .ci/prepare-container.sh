#!/usr/bin/env bash
# Prepares the container of a job on GitHub Actions. Unlike the other scripts, it installs packages and starts a service.
set -euo pipefail
: "${GITHUB_ENV:?this script is only for GitHub Actions}"

git config --global --add safe.directory "$PWD"
rustup component add clippy rustfmt llvm-tools
apt-get update --quiet
apt-get install --quiet --yes --no-install-recommends docker.io nodejs python3-venv default-jdk-headless chromium

# The runner's own engine would see neither the folders nor the networks of this container.
export DOCKER_HOST=unix:///run/tests-docker.sock
printf 'DOCKER_HOST=%s\n' "$DOCKER_HOST" >>"$GITHUB_ENV"
setsid --fork dockerd --host "$DOCKER_HOST" </dev/null >/var/log/dockerd.log 2>&1
timeout 60 sh -c 'until docker info >/dev/null 2>&1; do sleep 1; done' || { cat /var/log/dockerd.log && exit 1; }
