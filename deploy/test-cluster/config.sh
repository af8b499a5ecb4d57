# shellcheck shell=sh
# Copies this directory into the volume `config`, readable for all users. With EMQX, it also makes the secrets of the nodes.
set -e

# copy FILE NAME: a container that starts meanwhile never reads half a file.
copy() {
    cp "$1" /config/.new
    chmod 644 /config/.new
    mv /config/.new "/config/$2"
}

# emqx_secret NAME VALUE: without a value, a new file gets a random one. It has only letters, because EMQX would read digits as a number.
emqx_secret() {
    file=/emqx-secrets/$1
    if [ -n "$2" ]; then
        printf '%s\n' "$2" >"$file"
    elif [ ! -s "$file" ]; then
        printf '%s\n' "$(tr -dc A-Za-z </dev/urandom | head -c 32)" >"$file"
    fi
    # The nodes run as another user. No other container mounts this volume.
    chmod 644 "$file"
}

for file in /source/*; do copy "$file" "${file##*/}"; done
# compose.emqx.yaml mounts it.
if [ -d /emqx ]; then
    copy /emqx/tidegate.toml emqx.toml
    emqx_secret cookie "$EMQX_COOKIE"
    emqx_secret password "$EMQX_DASHBOARD_PASSWORD"
fi
