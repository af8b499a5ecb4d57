# shellcheck shell=bash
# Builds the images of the tests from this machine's programs, without a registry; sourced after lib/common.sh.
# FOLDER is for temporary files.
# shellcheck disable=SC2154 # lib/common.sh sets scripts_dir.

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
    local root=$1/broker mosquitto
    mosquitto=$(command -v mosquitto)
    install -D "$mosquitto" "$root/mosquitto"
    install -m 0644 "$scripts_dir/testbed/containers/mosquitto.conf" "$root/mosquitto.conf"
    copy_libraries "$root" "$mosquitto"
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
