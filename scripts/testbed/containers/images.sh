# shellcheck shell=bash
# Builds the images of the tests and of scripts/compose.sh from this machine's programs, without a registry; sourced after lib/common.sh.
# FOLDER is for temporary files.
# shellcheck disable=SC2154 # lib/common.sh sets scripts_dir.

# find_compose: sets COMPOSE to the command of Docker Compose, unless it is set already.
find_compose() {
    if [ -n "${COMPOSE-}" ]; then
        return
    elif docker compose version >/dev/null 2>&1; then
        export COMPOSE="docker compose"
    else
        need docker-compose=docker-compose
        export COMPOSE=docker-compose
    fi
}

# find_compose_2: sets COMPOSE_2 to a command of version 2 or later, as users of `docker compose` have it, unless it is set already.
find_compose_2() {
    if [ -n "${COMPOSE_2-}" ]; then
        return
    elif docker compose version >/dev/null 2>&1; then
        export COMPOSE_2="docker compose"
    elif need_conda_environment compose2 docker-compose=2; then
        export COMPOSE_2=$TIDEGATE_TOOLS/compose2/bin/docker-compose
    else
        skip "the tests of docker compose" "install the Compose plugin, or micromamba"
    fi
}

# folder_image ROOT INSTRUCTION...: turns the folder ROOT into the image tidegate-test-NAME, where NAME is the folder's name.
folder_image() {
    printf '%s\n' 'FROM scratch' 'COPY . /' "${@:2}" >"$1.dockerfile"
    build_image "tidegate-test-${1##*/}:latest" "$1.dockerfile" "$1"
    rm -rf "${1:?}" "$1.dockerfile"
}

# scratch_image ROOT [COMMAND]...: the same for an image that only runs this command.
scratch_image() {
    local words=""
    if [ $# -gt 1 ]; then words=$(printf '"%s",' "${@:2}"); fi
    folder_image "$1" 'STOPSIGNAL SIGTERM' "ENTRYPOINT [${words%,}]"
}

# add_programs ROOT DIRECTORY COMMAND...: copies programs of this machine, with their libraries.
add_programs() {
    local name
    for name in "${@:3}"; do
        install -D "$(command -v "$name")" "$1$2/$name"
        copy_libraries "$1" "$1$2/$name"
    done
}

# add_user ROOT NAME ID
add_user() {
    mkdir -p "$1/etc"
    printf 'root:x:0:0::/:\n%s:x:%s:%s::/:\n' "$2" "$3" "$3" >"$1/etc/passwd"
    printf 'root:x:0:\n%s:x:%s:\n' "$2" "$3" >"$1/etc/group"
}

# add_shell ROOT ENTRY_POINT [LINE]: adds BusyBox, and a script that runs the line and then its arguments.
add_shell() {
    local name
    need busybox=busybox
    add_programs "$1" /bin busybox
    for name in $(busybox --list); do [ "$name" = busybox ] || ln --symbolic busybox "$1/bin/$name"; done
    printf '#!/bin/sh\n%s\nexec "$@"\n' "${3-}" | install -D /dev/stdin "$1$2"
}

# add_mosquitto ROOT
add_mosquitto() {
    local library
    add_programs "$1" /usr/sbin mosquitto
    add_user "$1" mosquitto 1883
    # glibc loads this library when a bridge has looked up a name, so ldd does not list it.
    for library in /lib{,64}/libgcc_s.so.1 /lib/*-linux-gnu/libgcc_s.so.1; do
        [ ! -e "$library" ] || install -D "$library" "$1$(realpath "${library%/*}")/libgcc_s.so.1"
    done
}

# broker_image FOLDER: mosquitto with the configuration of the tests.
broker_image() {
    add_mosquitto "$1/broker"
    install -m 0644 "$scripts_dir/testbed/containers/mosquitto.conf" "$1/broker"
    scratch_image "$1/broker" /usr/sbin/mosquitto -c /mosquitto.conf
}

# mosquitto_image FOLDER: stands in for eclipse-mosquitto:2, with the user, paths, volumes and entry point of its Dockerfile. That image is
# Alpine, so it also has BusyBox, but musl instead of glibc.
mosquitto_image() {
    local root=$1/mosquitto
    need mosquitto=mosquitto mosquitto_pub=mosquitto-clients
    add_mosquitto "$root"
    add_programs "$root" /usr/bin mosquitto_pub mosquitto_sub
    # shellcheck disable=SC2016 # The container expands it.
    add_shell "$root" /docker-entrypoint.sh '[ "$(id -u)" != 0 ] || chown -R 1883:1883 /mosquitto'
    mkdir -p "$root"/mosquitto/{config,data,log}
    touch "$root/mosquitto/config/mosquitto.conf"
    folder_image "$root" 'RUN chown -R mosquitto:mosquitto /mosquitto' 'VOLUME /mosquitto/data /mosquitto/log' \
        'ENTRYPOINT ["/docker-entrypoint.sh"]' 'CMD ["/usr/sbin/mosquitto", "-c", "/mosquitto/config/mosquitto.conf"]'
}

# clients_image FOLDER
clients_image() {
    local root=$1/clients python version modules
    # Use Debian's python3 rather than the one in PATH, because its files are at known paths.
    python=$(realpath "$(packaged /usr/bin/python3)")
    version=$(basename "$python")
    modules=$(dirname "$python")/../lib/$version
    install -D "$python" "$root/usr/bin/python3"
    mkdir -p "$root/usr/lib/$version"
    tar -C "$modules" --exclude=__pycache__ --exclude=./test --exclude=./ensurepip --exclude=./lib2to3 \
        --exclude='./config-*' --exclude=./pydoc_data --exclude=./distutils -cf - . | tar -C "$root/usr/lib/$version" -xf -
    copy_libraries "$root" "$python" "$modules"/lib-dynload/*.so
    cp --recursive "$scripts_dir/testbed" "$root/testbed"
    scratch_image "$root" /usr/bin/python3 -E -s -B -m testbed.containers.clients
}

# balancers_image FOLDER: has HAProxy, dd to fill the file cache, and the libraries of TIDEGATE. The test mounts that binary.
balancers_image() {
    local root=$1/balancers
    install -D --target-directory "$root" "$(command -v haproxy)" "$(command -v dd)"
    copy_libraries "$root" "$root"/{haproxy,dd} "$(command -v "$TIDEGATE")"
    scratch_image "$root"
}

# rust_image FOLDER: stands in for rust:1-bookworm, with the user, paths and variables of its Dockerfile. It has this machine's compilers
# and the crates that Cargo has downloaded.
rust_image() {
    local root=$1/rust cargo=/usr/local/cargo toolchain=/usr/local/rustup/toolchains/stable sysroot name
    sysroot=$(rustc --print sysroot)
    mkdir -p "$root"/{usr/{bin,lib,lib64},root,etc,tmp} "$root$cargo"/{bin,registry} "$root$toolchain/bin"
    ln --symbolic usr/{bin,lib,lib64} "$root"
    printf 'root:x:0:0::/root:\n' >"$root/etc/passwd"
    for name in sh bash sed install rm cc as ld ar; do install "$(command -v "$name")" "$root/usr/bin"; done
    {
        printf '%s\n' /usr/include /etc/ssl/certs/ca-certificates.crt
        dirname "$(cc -print-libgcc-file-name)" "$(cc -print-prog-name=cc1)"
        dpkg --listfiles libc6 libc6-dev libgcc-s1 | grep -E 'linux-gnu/[^/]*\.(a|o|so[.0-9]*)$' | sed 's,^/lib,/usr/lib,'
    } | sort --unique | xargs cp --recursive --parents --target-directory "$root"
    cp --archive "$sysroot"/bin/{cargo,rustc} "$root$toolchain/bin"
    ln --symbolic "$toolchain"/bin/{cargo,rustc} "$root$cargo/bin"
    cp --archive "$sysroot/lib" "$root$toolchain"
    copy_libraries "$root" "$root"/usr/bin/* "$(cc -print-prog-name=cc1)"
    cp --archive "${CARGO_HOME:-$HOME/.cargo}"/registry/{cache,index} "$root$cargo/registry"
    printf '[net]\noffline = true\n' >"$root$cargo/config.toml"
    # `docker build` would copy this gigabyte several times.
    tar --create --directory "$root" . | docker import --change 'CMD ["bash"]' \
        --change "ENV RUSTUP_HOME=/usr/local/rustup CARGO_HOME=$cargo PATH=$cargo/bin:/usr/bin" - tidegate-test-rust:latest >/dev/null
    rm -rf "${root:?}"
}

# emqx_image FOLDER: stands in for emqx/emqx:5.8.9, with the user, paths, volumes and entry point of its Dockerfile. HAProxy plays the node.
emqx_image() {
    local root=$1/emqx
    add_programs "$root" /usr/sbin haproxy
    add_user "$root" emqx 1000
    add_shell "$root" /usr/bin/docker-entrypoint.sh
    mkdir -p "$root"/opt/emqx/{bin,etc,data,log}
    install "$scripts_dir/testbed/containers/emqx.sh" "$root/opt/emqx/bin/emqx"
    install -m 0644 "$scripts_dir/testbed/containers/emqx.cfg" "$root/opt/emqx/etc"
    folder_image "$root" 'RUN chown -R emqx:emqx /opt/emqx' 'WORKDIR /opt/emqx' 'USER emqx' 'VOLUME /opt/emqx/log /opt/emqx/data' \
        'ENTRYPOINT ["/usr/bin/docker-entrypoint.sh"]' 'CMD ["/opt/emqx/bin/emqx", "foreground"]'
}

# nft_image FOLDER: changes the firewall of another container.
nft_image() {
    add_programs "$1/nft" /bin nft
    scratch_image "$1/nft" /bin/nft
}

# observer_images FOLDER: for the profile `observe` of deploy/compose.yaml. Prometheus is Debian's, and Grafana only sleeps.
observer_images() {
    add_programs "$1/prometheus" /bin prometheus
    scratch_image "$1/prometheus" /bin/prometheus --config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/prometheus
    add_programs "$1/grafana" /bin sleep
    scratch_image "$1/grafana" /bin/sleep infinity
}
