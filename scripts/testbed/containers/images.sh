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

# scratch_image ROOT [COMMAND]...: turns the folder ROOT into the image tidegate-test-NAME, where NAME is the folder's name.
scratch_image() {
    local root=$1 words=""
    shift
    if [ $# -gt 0 ]; then words=$(printf '"%s",' "$@"); fi
    printf 'FROM scratch\nCOPY . /\nSTOPSIGNAL SIGTERM\nENTRYPOINT [%s]\n' "${words%,}" >"$root.dockerfile"
    build_image "tidegate-test-${root##*/}:latest" "$root.dockerfile" "$root"
    rm -rf "${root:?}"
}

# broker_image FOLDER
broker_image() {
    local root=$1/broker mosquitto library
    mosquitto=$(command -v mosquitto)
    install -D "$mosquitto" "$root/mosquitto"
    install -m 0644 "$scripts_dir/testbed/containers/mosquitto.conf" "$root/mosquitto.conf"
    copy_libraries "$root" "$mosquitto"
    # glibc loads this library when a bridge has looked up a name, so ldd does not list it.
    for library in /lib{,64}/libgcc_s.so.1 /lib/*-linux-gnu/libgcc_s.so.1; do
        [ ! -e "$library" ] || install -D "$library" "$root$(realpath "${library%/*}")/libgcc_s.so.1"
    done
    # mosquitto looks up its user by name.
    mkdir -p "$root/etc"
    printf 'root:x:0:0::/:\nmosquitto:x:65533:65533::/:\n' >"$root/etc/passwd"
    printf 'root:x:0:\nmosquitto:x:65533:\n' >"$root/etc/group"
    scratch_image "$root" /mosquitto -c /mosquitto.conf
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

# rust_image FOLDER: stands in for the base image of the Dockerfile, with this machine's compilers and the crates that Cargo has downloaded.
rust_image() {
    local root=$1/rust sysroot name
    sysroot=$(rustc --print sysroot)
    mkdir -p "$root"/{usr/{bin,lib,lib64,local/bin},root/.cargo/registry,etc,tmp}
    ln --symbolic usr/{bin,lib,lib64} "$root"
    printf 'root:x:0:0::/root:\n' >"$root/etc/passwd"
    for name in sh sed install rm cc as ld ar; do install "$(command -v "$name")" "$root/usr/bin"; done
    {
        printf '%s\n' /usr/include /etc/ssl/certs/ca-certificates.crt
        dirname "$(cc -print-libgcc-file-name)" "$(cc -print-prog-name=cc1)"
        dpkg --listfiles libc6 libc6-dev libgcc-s1 | grep -E 'linux-gnu/[^/]*\.(a|o|so[.0-9]*)$' | sed 's,^/lib,/usr/lib,'
    } | sort --unique | xargs cp --recursive --parents --target-directory "$root"
    cp --archive "$sysroot"/bin/{cargo,rustc} "$root/usr/local/bin"
    cp --archive "$sysroot/lib" "$root/usr/local"
    copy_libraries "$root" "$root"/usr/bin/* "$(cc -print-prog-name=cc1)"
    cp --archive "${CARGO_HOME:-$HOME/.cargo}"/registry/{cache,index} "$root/root/.cargo/registry"
    printf '[net]\noffline = true\n' >"$root/root/.cargo/config.toml"
    # `docker build` would copy this gigabyte several times.
    tar --create --directory "$root" . | docker import --change 'ENV PATH=/usr/local/bin:/usr/bin' - tidegate-test-rust:latest >/dev/null
    rm -rf "${root:?}"
}

# stand_in_images FOLDER: for the other images of deploy/compose.yaml. Prometheus is Debian's, HAProxy plays EMQX, and Grafana only sleeps.
stand_in_images() {
    install -D --target-directory "$1/emqx" "$(command -v haproxy)" "$scripts_dir/testbed/containers/emqx.cfg"
    install -D /bin/true "$1/emqx/opt/emqx/bin/emqx"
    copy_libraries "$1/emqx" "$1/emqx/haproxy"
    scratch_image "$1/emqx" /haproxy -W -f /emqx.cfg

    install -D --target-directory "$1/prometheus/bin" "$(command -v prometheus)"
    copy_libraries "$1/prometheus" "$1/prometheus/bin/prometheus"
    scratch_image "$1/prometheus" /bin/prometheus --config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/prometheus

    install -D --target-directory "$1/grafana" /bin/sleep
    copy_libraries "$1/grafana" /bin/sleep
    scratch_image "$1/grafana" /sleep infinity
}
