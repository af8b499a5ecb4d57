# shellcheck shell=sh
# Copies this directory into the volume `config`, readable for all users.
set -e

# copy FILE NAME: a container that starts meanwhile never reads half a file.
copy() {
    cp "$1" /config/.new
    chmod 644 /config/.new
    mv /config/.new "/config/$2"
}

for file in /source/*; do copy "$file" "${file##*/}"; done
# compose.emqx.yaml mounts it.
[ ! -d /emqx ] || copy /emqx/tidegate.toml emqx.toml
