# shellcheck shell=bash
# Builds a client program for each TLS library; sourced by scripts/testbed.sh after lib/common.sh.

# build_devices: builds into DEVICE_PROGRAMS. A library that is not to be had gets no program, and the run then names it as skipped.
# shellcheck disable=SC2154 # lib/common.sh sets scripts_dir.
build_devices() {
    local sources=$scripts_dir/testbed/programs/devices
    export DEVICE_PROGRAMS=$TIDEGATE_TOOLS/devices
    need cc=gcc || return
    rm -rf "$DEVICE_PROGRAMS" && mkdir -p "$DEVICE_PROGRAMS" || return

    build_with_debian wolfssl wolfssl/ssl.h=libwolfssl-dev -lwolfssl || return
    build_with_debian mbedtls mbedtls/ssl.h=libmbedtls-dev -lmbedtls -lmbedx509 -lmbedcrypto || return
    build_with_debian gnutls gnutls/gnutls.h=libgnutls28-dev -lgnutls || return
    build_with_debian openssl openssl/ssl.h=libssl-dev -lssl -lcrypto || return
    build_with_debian bearssl bearssl/bearssl.h=libbearssl-dev -lbearssl || return
    build_with_conda mbedtls3 mbedtls=3.6 -lmbedcrypto || return
    build_with_conda mbedtls4 mbedtls=4 -ltfpsacrypto || return
    if need javac=default-jdk-headless; then javac -d "$DEVICE_PROGRAMS/java" "$sources/Device.java" || return; fi
    if need go=golang-go; then
        CGO_ENABLED=0 GOCACHE=$TIDEGATE_TOOLS/go-cache go build -o "$DEVICE_PROGRAMS/go" "$sources/device.go"
    fi
}

# build_with_debian NAME HEADER=PACKAGE OPTION...
build_with_debian() {
    need "/usr/include/$2" || return 0
    LIBRARY_PATH=$LD_LIBRARY_PATH cc -Wall -idirafter "$TIDEGATE_TOOLS_ROOT/usr/include" \
        -idirafter "$TIDEGATE_TOOLS_ROOT/usr/include/$(uname -m)-linux-gnu" -o "$DEVICE_PROGRAMS/$1" "$sources/$1.c" "${@:3}"
}

# build_with_conda NAME PACKAGE OPTION...: builds with a release of Mbed TLS that Debian does not have.
build_with_conda() {
    need_conda_environment "$1" "$2" || return 0
    local prefix=$TIDEGATE_TOOLS/$1
    cc -Wall -I "$prefix/include" -L "$prefix/lib" -Wl,-rpath,"$prefix/lib" -o "$DEVICE_PROGRAMS/$1" "$sources/mbedtls.c" \
        -lmbedtls -lmbedx509 "${@:3}"
}
