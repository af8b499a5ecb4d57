#!/usr/bin/env bash
# Runs a command of scripts/testbed: [TIDEGATE=path] scripts/testbed.sh COMMAND [ARGUMENT]...
#
# Without a command it lists them, and `help COMMAND` describes one. Without TIDEGATE, they build the binary.
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"

# The comment above each command is its help, and the first line of that is in the list.

# Runs the acceptance tests, with real brokers and proxies.
#
#   testbed.sh acceptance [--quick] [OPTION OF PYTEST]...          all tests, or a selection such as -k dns
#   testbed.sh acceptance FILE [--quick] [OPTION OF PYTEST]...     one file of testbed/acceptance, such as test_dns.py, with its output
#
# With --quick, the first form runs several tests at a time. Without it, the tests also take measurements, so they run one by one.
# LOADGEN is the example loadgen, by default that of the same build as TIDEGATE.
# PAHO_JAVA is the jar of Paho Java for MQTT 3, by default fetched with Maven.
# RELEASED is the binary of the last release, for the mixed tier. scripts/package/build-released.sh builds one.
command_acceptance() {
    local tests=. options=(--numprocesses=auto --maxschedchunk=1)
    if [[ ${1-} == test_*.py* ]]; then
        tests=$1
        # A single file is run for what it shows.
        options=(--verbose --capture=no)
        shift
    fi

    need mosquitto=mosquitto mosquitto_pub=mosquitto-clients dnsmasq=dnsmasq-base haproxy=haproxy nginx=nginx openssl=openssl ip=iproute2 \
        nft=nftables setpriv=util-linux busybox=busybox "$NGINX_STREAM=libnginx-mod-stream" "$FAKETIME=libfaketime"
    case $tests in . | test_automatic_certificate.py*) need pebble=pebble ;; esac
    if [[ " $* " != *" --quick "* ]]; then
        case $tests in . | test_websocket.py*) need chromium=chromium node=nodejs /usr/share/nodejs/mqtt=node-mqtt && need_paho_java ;; esac
        case $tests in . | test_floating_address.py*) need keepalived=keepalived curl=curl sysctl=procps && need_newer_keepalived ;; esac
        case $tests in . | test_old_processes.py*) need prometheus=prometheus ;; esac
        case $tests in . | test_questions.py*) need "${BROWSER_PACKAGES[@]}" ;; esac
        case $tests in . | test_recipes.py*) need curl=curl && need_traefik ;; esac
    fi
    need_python

    if [ -z "${TIDEGATE:-}" ]; then
        # Separately, because a joint build would put the seams for tests into the binary.
        (cd "$scripts_dir/.." && cargo build --release --locked --example loadgen && cargo build --release --locked --bin tidegate)
        TIDEGATE=$target_dir/release/tidegate
    fi
    TIDEGATE=$(realpath --canonicalize-existing "$TIDEGATE")
    export TIDEGATE LOADGEN=${LOADGEN:-${TIDEGATE%/*}/examples/loadgen}
    exec python3 -m pytest "$scripts_dir/testbed/acceptance/$tests" "${options[@]}" "$@"
}

# Runs the commands of docs/acme.md on three hosts with systemd, with Pebble as the CA. Needs root and a Docker engine.
#
#   testbed.sh acme [PYTEST OPTION]...
command_acme() {
    docker info >/dev/null || exit 2
    find_programs
    need pebble=pebble named=bind9 dig=bind9-dnsutils mosquitto_sub=mosquitto-clients
    need_python
    rm -rf "$target_dir/acme"
    "$scripts_dir/build-deb.sh" --binary "$(realpath "$(command -v "$TIDEGATE")")" --no-licenses --out "$target_dir/acme"
    DEB=$(echo "$target_dir"/acme/*.deb) exec python3 -m pytest --verbose --capture=no "$scripts_dir/testbed/acceptance/acme.py" "$@"
}

# Measures the cost of a connection, a message and a byte, beside HAProxy, NGINX, a minimal forwarder and Envoy.
#   testbed.sh bench                       the published rows: 28 minutes. docs/contributors/measuring.md has the method
#   testbed.sh bench --only 'qos1-tls*'    selected rows; --list prints their names, also of those that are not published
#   testbed.sh bench --quick               one round, as a smoke test. Set TIDEGATE, or the builds take half an hour
#   testbed.sh bench --agree ONE OTHER     compares the results in two folders
#   testbed.sh bench --publish             writes the results into the manual and README.md, unless they contradict themselves
# Envoy takes part if it is on the PATH. HAPROXY is the path of any HAProxy, by default the one on the PATH. HAPROXY_B is a second one, which
# takes part in the TLS handshakes only.
# TIDEGATE is the binary to measure, by default the guided build of this checkout, as it ships. TIDEGATE_INSTALLED is what `cargo install`
# makes, and is built with it. TIDEGATE_B is a second binary to compare it with: --contenders tidegate,tidegate-b. Results are stored per row
# in --out (target/bench). A run replaces only the rows that it measures; table.md and results.json contain all rows.
command_bench() {
    # These options measure nothing, so they need no build.
    case " $* " in *" --publish "* | *" --list "* | *" --agree "* | *" --help "*) exec python3 -m testbed.bench.run "$@" ;; esac
    need nginx=nginx "$NGINX_STREAM=libnginx-mod-stream" strace=strace
    export HAPROXY=${HAPROXY:-haproxy}
    if [ -z "${LOADGEN:-}" ]; then
        # It contains the floor, which gets the same optimisations as tidegate, except for the guidance.
        (cd "$scripts_dir/.." && cargo build --profile dist --locked --quiet --example loadgen)
        export LOADGEN=$target_dir/dist/examples/loadgen
    fi
    if [ -z "${TIDEGATE:-}" ]; then
        # shellcheck source=scripts/package/profile-guided.sh
        . "$scripts_dir/package/profile-guided.sh"
        obstacle=$(guidance_obstacle)
        [ -z "$obstacle" ] || { printf 'no profile-guided build: %s\nor set TIDEGATE\n' "$obstacle" >&2 && exit 2; }
        TIDEGATE=$(cd "$scripts_dir/.." && build_guided)
        (cd "$scripts_dir/.." && cargo build --release --locked --quiet --bin tidegate)
        export TIDEGATE TIDEGATE_INSTALLED=$target_dir/release/tidegate
    fi
    # Tens of thousands of short connections leave as many sockets in TIME_WAIT, and the search for a free port would then dominate the cost of
    # a connect. The kernel keeps no more than this many.
    SYSCTLS=net.ipv4.tcp_max_tw_buckets=4096 launch_under_load bench.run "$@"
}

# Exits with 2 if the machine is too busy now for checks of balance and latency in real time.
command_busy() {
    need python3=python3
    exec python3 -m testbed.busy "$@"
}

# Sends good and bad chains of certificates to HAProxy and to tidegate, from clients and from brokers, and compares who gets in.
#
#   testbed.sh chains [--print]                            the named chains, with one deviation each, and the seeds 1-300
#   testbed.sh chains [SEED | FIRST-LAST]... [--print]     only these seeds; each combines several deviations
#
# --print shows each chain, with the cause that each server states for a refusal.
# RELEASED is the binary of the last release: no chain that it and HAProxy serve may be lost, except on purpose.
# Exits with 0 if all differences are among those in testbed/chains/differences.py, with 1 if one is not, and with 2 if there is no result.
command_chains() {
    # The machine's settings of OpenSSL must decide nothing, for HAProxy or for the clients.
    OPENSSL_CONF=/dev/null launch chains "$@"
}

# Plays failures against three instances and three brokers in containers.
#
#   testbed.sh cluster [--binary FILE] [--keep] [--list | SCENARIO...]
command_cluster() {
    exec "$scripts_dir/test-cluster.sh" ${TIDEGATE:+--binary "$(realpath --canonicalize-missing "$TIDEGATE")"} "$@"
}

# Measures the cost of clustering: CPU and bytes per instance, and the age of records.
#   testbed.sh cluster-cost [--quick] [--members N]... [--changes N]...
command_cluster-cost() {
    launch_under_load experiments.cluster_cost "$@"
}

# Plays seeded scripts of clients, faults and actions behind tidegate and behind HAProxy, and compares the outcomes.
#
#   testbed.sh compare [SEED | FIRST-LAST | hang | suspend]... [--seconds N] [--jobs N] [--print] [--control]
#   testbed.sh compare closes [SEED | FIRST-LAST]... [--only KIND]... [--kinds N] [--holds off | on] [--jobs N] [--print]
#   testbed.sh compare separate [SEED | FIRST-LAST]... [--jobs N] [--print] [--control]
#   testbed.sh compare upgrades [SEED | FIRST-LAST]... [--jobs N] [--print]
#
# `hang` is a fixed script: one of three brokers hangs for 30 s under 50 new clients a second.
# `suspend` is another: two of three brokers keep their clients and take no new ones for 23 s.
# The second form closes generated clients in each planned way, without holds and with them, and checks the guarantees of docs/wills.md.
# The third has brokers that share nothing: with a backup, with sticky clients, and with names whose addresses change.
# The fourth has a second tidegate in HAProxy's place, which is never upgraded. All answers have to be equal.
#
# Exits with 0 if no outcome is worse behind tidegate, with 1 if one is, and with 2 if a seed has no result.
# docs/contributors/testing.md has the method.
command_compare() {
    if [ "${1-}" = closes ]; then
        launch closing "${@:2}"
    elif [ "${1-}" = separate ]; then
        need dnsmasq=dnsmasq-base || exit 2
        launch separate "${@:2}"
    elif [ "${1-}" = upgrades ]; then
        launch upgrades "${@:2}"
    fi
    launch compare "$@"
}

# Runs the test cluster and deploy/compose.yaml through stops and deaths, with clients on the host. Needs a Docker engine.
#
#   testbed.sh compose [PYTEST OPTION]...     COMPOSE is the command of another version of Compose; COMPOSE_2 replaces `docker compose`
command_compose() {
    prepare_containers
    find_programs
    need prometheus=prometheus
    TIDEGATE=$(realpath "$(command -v "$TIDEGATE")")
    find_compose_2
    need mosquitto_pub=mosquitto-clients
    build_images broker_image mosquitto_image emqx_image observer_images
    exec python3 -m pytest --verbose "$scripts_dir/testbed/containers/test_compose.py" "$@"
}

# Connects real TLS libraries with generated settings to HAProxy and to tidegate, and compares who is served.
#
#   testbed.sh devices [SEED | FIRST-LAST]... [--print]    by default 1-2000. Up to ten seeds are printed in full
#   testbed.sh devices --publish [--page FILE]             also writes the table in docs/certificates.md, unless a seed fails
#   testbed.sh devices resumption                          OpenSSL, Go, Java and Chromium resume their sessions, also on other instances
#
# The libraries are Debian's, but Mbed TLS 3 and 4 need micromamba. One that is not to be had is named and skipped.
# RELEASED is the binary of the last release: no device that it serves may be lost, and sessions move to it and from it.
# Exits with 0 if the rules in testbed/devices/verdict.py hold, with 1 if one does not, and with 2 if there is no result.
command_devices() {
    # shellcheck source=scripts/testbed/devices/build.sh
    . "$scripts_dir/testbed/devices/build.sh"
    build_devices || exit 2
    if [ "${1-}" = resumption ] && need "${BROWSER_PACKAGES[@]}"; then need_python || true; fi
    launch devices "$@"
}

# Compares tidegate with HAProxy over links with a delay: the rate of one connection, and the memory for a receiver that does not read.
#
#   testbed.sh distance [ROW]... [--megabits N]    all rows take five minutes. A ROW may be a pattern; --list prints their names
#
# RELEASED is the binary of the last release, whose memory is compared as well. Build both with the same profile, because the kernel
# tunes its buffers to the speed of the reader. Needs /dev/net/tun and network namespaces.
# Exits with 0 if no row is worse behind tidegate, with 1 if one is, and with 2 if one has no result.
command_distance() {
    launch distance "$@"
}

# Builds the Dockerfile on a base image with this machine's compilers, and starts the test cluster as a user who has only Docker.
#
#   testbed.sh dockerfile [PYTEST OPTION]...     needs Debian, Rust from rustup, and a Docker engine
command_dockerfile() {
    prepare_containers
    (cd "$scripts_dir/.." && cargo fetch --locked)
    find_compose_2
    need mosquitto_pub=mosquitto-clients
    build_images rust_image mosquitto_image
    exec python3 -m pytest --verbose "$scripts_dir/testbed/containers/test_dockerfile.py" "$@"
}

# Runs a tier in front of real EMQX nodes in containers, through moves, restarts and faults. Needs a Docker engine on this host.
#
#   testbed.sh emqx [PYTEST OPTION]...     all scenarios, or a selection such as -k power_cut; --collect-only lists them
#
# EMQX_IMAGE is the image of the nodes, by default emqx/emqx:5.8.9. Their network is internal, and their telemetry is off.
# A version that forms no cluster without a licence runs as one node, and the scenarios that need more are skipped.
# Exits with 0 if all scenarios pass, with 1 if one fails, and with 2 if the image is missing.
command_emqx() {
    export EMQX_IMAGE=${EMQX_IMAGE:-emqx/emqx:5.8.9}
    prepare_containers
    if ! docker image inspect "$EMQX_IMAGE" >/dev/null 2>&1; then
        printf 'the engine lacks the image of EMQX. Run "docker pull %s", or set EMQX_IMAGE to an image that it has\n' "$EMQX_IMAGE" >&2
        exit 2
    fi
    find_programs
    TIDEGATE=$(realpath "$(command -v "$TIDEGATE")")
    build_images nft_image mosquitto_image emqx_image
    exec python3 -m pytest --verbose --capture=no "$scripts_dir/testbed/emqx" "$@"
}

# Measures how evenly connections are balanced, with real instances, fake brokers and clients. Draws a chart of each run.
#
#   testbed.sh fairness [--quick] [--local] [--haproxy] [--out FOLDER] [RUN...]
#
# --local and --haproxy add the same runs with instances without a cluster, and with HAProxy (leastconn). RUN is a number
# from the list that --help prints. Runs in its own network namespace if permitted.
command_fairness() {
    launch_under_load experiments.fairness "$@"
}

# Runs the commands of docs/guide against real brokers and devices, and compares their output with the pages.
# Also plays the recipes of the reference that move clients.
#
#   testbed.sh guide [--only main | emqx | RECIPE] [--write]     --write puts the output into the pages where it differs
#
# Exits with 0 if all commands do what the guide shows, with 1 if one does not, and with 2 if there is no result.
command_guide() {
    need mosquitto_pub=mosquitto-clients dnsmasq=dnsmasq-base curl=curl jq=jq || exit 2
    launch guide "$@"
}

# Sends the same clients to generated configurations in HAProxy and NGINX, and to tidegate after `import` and, on another host, after `init --from`.
#
#   testbed.sh imports [SEED | FIRST-LAST]... [--only haproxy | nginx | emqx] [--jobs N] [--print]
#
# Exits with 1 if tidegate serves a client that the original refuses, differs without a TODO, or leaves out a port unnamed, and with 2 if there is no result.
command_imports() {
    need nginx=nginx "$NGINX_STREAM=libnginx-mod-stream" || exit 2
    launch imports.compare "$@"
}

# Records incidents on real tiers, and turns the recordings into tests of the alert rules.
#
#   testbed.sh incidents record FOLDER [--minutes 21] [--only NAME]...
#   testbed.sh incidents generate FOLDER/recorded.json...                writes deploy/prometheus/incidents.test.yml
#
# RELEASED is the release from which the upgrades start, by default the last one.
command_incidents() {
    case ${1-} in
    record)
        # libfaketime deadlocks with jemalloc.
        CARGO_FLAGS=--no-default-features find_programs
        need prometheus=prometheus dnsmasq=dnsmasq-base "$FAKETIME=libfaketime"
        RELEASED=$(realpath --canonicalize-existing "${RELEASED:-$("$scripts_dir/package/build-released.sh")}")
        export RELEASED
        TESTBED_NAMESPACE=yes exec unshare --map-root-user --net --mount \
            sh -c 'ip link set lo up && exec python3 -u -m testbed.incidents.record "$@"' sh "${@:2}"
        ;;
    generate) exec python3 -m testbed.incidents.promtool "${@:2}" ;;
    *) describe incidents >&2 && exit 64 ;;
    esac
}

# Counts the instructions of a message, a connection and a pick.
#
#   testbed.sh instructions [--check | --write] [BINARY]...
command_instructions() {
    need valgrind=valgrind python3=python3 openssl=openssl
    exec "$scripts_dir/bench/instructions.py" "$@"
}

# Tests the chart on a real Kubernetes; needs root.
#
# The head of scripts/deploy/test-kubernetes.sh has the options.
command_kubernetes() {
    exec "$scripts_dir/deploy/test-kubernetes.sh" "$@"
}

# Tests one instance at full size, in an emulated guest with Debian's kernel and its default settings.
#
#   testbed.sh large [day] [--clients N]                a fleet's day from a storm to a stop, by default with 100 000 clients
#   testbed.sh large quiet-and-upgrade [--clients N]    500 000 connections stay quiet and are upgraded; needs 14 GiB
#   testbed.sh large firmware [--clients N]             1000 slow receivers beside 5000 idle clients, in a cgroup of 256 MiB
#
# --holds turns holds on, --haproxy puts HAProxy in tidegate's place, and --help lists the other options. KERNEL is the image of another kernel.
# Exits with 0 if no step has a fault, with 1 if one has, and with 2 if there is no result. docs/contributors/testing.md has the method.
command_large() {
    [ "$(uname -m)" = x86_64 ] || { printf 'the guest runs the programs of this machine, which must be x86_64\n' >&2 && exit 2; }
    need qemu-system-x86_64=qemu-system-x86 busybox=busybox-static || exit 2
    [ -n "${KERNEL:-}" ] || need_kernel || exit 2
    find_loadgen
    KERNEL=${KERNEL:-$TIDEGATE_TOOLS/vmlinuz} launch large "$@"
}

# Closes the connections of real client libraries in each planned way, and fails if one does not come back by itself.
#
#   testbed.sh libraries [KIND]... [--holds off | on] [--jobs N]
#
# The libraries for C and Node.js are Debian's. Those for Python are from PyPI.
command_libraries() {
    # Debian's Node.js only runs where it is installed.
    command -v node >/dev/null || { printf 'missing, install it first: nodejs\n' >&2 && exit 2; }
    need /usr/include/mosquitto.h=libmosquitto-dev /usr/include/MQTTAsync.h=libpaho-mqtt-dev /usr/share/nodejs/mqtt=node-mqtt
    need_python

    export LIBRARIES=$target_dir/libraries CPATH=$TIDEGATE_TOOLS_ROOT/usr/include LIBRARY_PATH=$LD_LIBRARY_PATH
    export NODE_PATH=/usr/share/nodejs:/usr/lib/nodejs:$TIDEGATE_TOOLS_ROOT/usr/share/nodejs
    mkdir -p "$LIBRARIES"
    cc -o "$LIBRARIES/with_libmosquitto" "$scripts_dir/testbed/programs/with_libmosquitto.c" -lmosquitto
    cc -o "$LIBRARIES/with_paho" "$scripts_dir/testbed/programs/with_paho.c" -lpaho-mqtt3as

    launch libraries "$@"
}

# Looks up brokers with generated name servers, resolv.conf and hosts files, and compares the addresses with those of getent.
#
#   testbed.sh lookups [SEED | FIRST-LAST]... [--jobs N]     by default 1-200. Needs glibc and the right to namespaces
#
# Exits with 0 if all differences are among those in testbed/lookups/differences.py, with 1 if one is not, and with 2 if there is no result.
command_lookups() {
    launch lookups "$@"
}

# Tests a storm and a full file cache in a container with a memory limit. Needs a Docker engine.
#
#   testbed.sh memory [PYTEST OPTION]...
command_memory() {
    prepare_containers
    find_programs
    need /usr/bin/python3=python3
    build_images broker_image clients_image balancers_image
    exec python3 -m pytest --verbose --capture=no "$scripts_dir/testbed/containers/test_memory.py" "$@"
}

# Tests the tier's own name with Debian's resolvers and real clients.
#
#   testbed.sh names [SCENARIO]... [--without SCENARIO] [--jobs N]
#
# Exits with 0 if all scenarios pass, with 1 if one does not, and with 2 if one has no result. `--help` lists them.
command_names() {
    need nsd=nsd unbound=unbound named=bind9 kresd=knot-resolver dnsmasq=dnsmasq-base dig=bind9-dnsutils dnsperf=dnsperf \
        zonemaster-cli=zonemaster-cli cc=gcc javac=default-jdk-headless /usr/include/MQTTAsync.h=libpaho-mqtt-dev || exit 2

    export NAME_PROGRAMS=$TIDEGATE_TOOLS/names
    mkdir -p "$NAME_PROGRAMS" "$TIDEGATE_TOOLS_ROOT/usr"
    LIBRARY_PATH=$LD_LIBRARY_PATH cc -I "$(dirname "$(packaged /usr/include/MQTTAsync.h)")" -o "$NAME_PROGRAMS/with_paho" \
        "$scripts_dir/testbed/programs/with_paho.c" -lpaho-mqtt3as
    javac -d "$NAME_PROGRAMS" "$scripts_dir/testbed/programs/OneAddress.java"
    find_programs
    # Knot Resolver and Zonemaster only find their modules in /usr. This run alone sees the unpacked ones there.
    # shellcheck disable=SC2016 # The inner shell expands it.
    exec unshare --mount sh -ec 'mount -t overlay -o "lowerdir=/usr:$0/usr" unpacked /usr; exec "$@"' "$TIDEGATE_TOOLS_ROOT" \
        python3 -u -m testbed.names "$@"
}

# Checks the model of HAProxy in the simulation of outages against the real HAProxy.
#
#   testbed.sh outages [SEED]... [--jobs N]     about four minutes; needs the right to network namespaces
#
# Exits with 0 if each client has the fate that the model predicts, with 1 if one has not, and with 2 if there is no result.
command_outages() {
    need haproxy=haproxy python3=python3 ip=iproute2 nft=nftables setpriv=util-linux || exit 2
    exec python3 -u -m testbed.outages "$@"
}

# Opens the status page of a running tier in Chromium, and tests what it shows.
#
#   testbed.sh page [PYTEST OPTION]...
command_page() {
    find_programs
    need "${BROWSER_PACKAGES[@]}"
    need_python
    in_namespace python3 -m pytest "$scripts_dir/testbed/test_page.py" "$@"
}

# Measures the CPU time of a connect with 10 % and 90 % of the local ports in use, beside HAProxy.
#
#   testbed.sh ports       about two minutes; needs Linux 6.8 and the right to a network namespace
#
# Exits with 1 if a connect at 90 % costs more than 1.5 times that at 10 %, or more than a fifth of HAProxy's, and with 2 without a result.
command_ports() {
    find_programs
    need sysctl=procps || exit 2
    ulimit -n "$(ulimit -Hn)"
    in_namespace python3 -u -m testbed.experiments.ports "$@"
}

# Tests what the status page and `tidegate top` say about a tier of three with mosquitto.
#
#   testbed.sh problems COMMAND
#
#   everyday [SECONDS]    upgrades, reloads, moves, scaling, restarts and wrong passwords for an hour; fails on a false alarm
#   incidents [NAME]...   sixteen incidents; fails unless the worst cause comes first, and is gone within 30 s of its repair
#   screenshot [FILE]     writes docs/status-page.png
command_problems() {
    case ${1:-} in
        everyday) ;;
        incidents | screenshot)
            need "${BROWSER_PACKAGES[@]}" mosquitto_sub=mosquitto-clients
            need_python
            ;;
        *) describe problems >&2 && exit 2 ;;
    esac
    need dnsmasq=dnsmasq-base || exit 2
    launch "problems.$1" "${@:2}"
}

# Empties a broker, levels, and stops an instance in a tier of twelve with 96 000 clients that have wills.
#
#   testbed.sh scale [--instances N] [--clients N] [--holds off | on]
#
# Exits with 1 if a member was lost or a will followed its client. Takes 3 GB, and about three minutes each without holds and with them.
command_scale() {
    launch_under_load experiments.scale "$@"
}

# Plays seeded faults and planned closes against a tier with many kinds of clients, for an hour or for SECONDS.
#
#   testbed.sh soak [SECONDS] [--seed N] [--clients N] [--only FAULT]... [--holds]
#
# After each round of faults, the invariants in testbed/invariants.py have to hold. At the end, memory, descriptors and threads have to be
# what they were. Exits with 0 if there was no violation, with 1 if there was one, and with 2 if the run has no result.
command_soak() {
    launch nemesis "$@"
}

# Cuts one node off a cluster of three RabbitMQ, and counts the messages that are missed behind tidegate and behind HAProxy.
#
#   testbed.sh split       about five minutes; needs the right to network namespaces
#
# RABBITMQ is a folder with bin/rabbitmq-server. By default, micromamba unpacks RabbitMQ into target/tools.
command_split() {
    find_programs
    need sysctl=procps nsenter=util-linux || exit 2
    if [ -z "${RABBITMQ:-}" ]; then
        need_conda_environment rabbitmq rabbitmq-server || { printf 'micromamba did not provide RabbitMQ; set RABBITMQ\n' >&2 && exit 2; }
        RABBITMQ=$TIDEGATE_TOOLS/rabbitmq
    fi
    PATH=$PATH:$RABBITMQ/bin in_namespace python3 -u -m testbed.experiments.split
}

# Connects all clients at once, with `admission`, without it, and behind HAProxy.
#
# Measures new connections per second on the brokers, or with --level the balance afterwards. Runs in its own network namespace if permitted.
#
#   testbed.sh storm [--clients N] [--budget N]
#   testbed.sh storm --level [--over tls|websocket] [--clients N] [--rounds N]
command_storm() {
    launch_under_load experiments.storm "$@"
}

# Exercises a binary that counts its branches, for the guided build. scripts/release.sh runs it.
command_train() {
    launch_under_load bench.training "$@"
}

# Unpacks keepalived 2.3 of Debian 13, with its own C library. If that fails, its tests are skipped.
need_newer_keepalived() {
    local root=$TIDEGATE_TOOLS/debian-13
    [ ! -d "$root" ] || return 0
    need mmdebstrap=mmdebstrap
    printf 'unpacking into %s: keepalived\n' "$root"
    rm -rf "$root.unfinished"
    if mmdebstrap --quiet --variant=extract --include=keepalived trixie "$root.unfinished"; then mv "$root.unfinished" "$root"; fi
}

# Debian lacks it. Without micromamba, its test is skipped.
need_traefik() {
    if ! is_present traefik && need_conda_environment traefik 'traefik>=3.6'; then PATH+=:$TIDEGATE_TOOLS/traefik/bin; fi
}

# Debian lacks the library. Its test is skipped unless PAHO_JAVA names the jar, or Maven fetches it.
need_paho_java() {
    local name=org.eclipse.paho.client.mqttv3 version=1.2.5 repository=$TIDEGATE_TOOLS/maven
    local jar=${PAHO_JAVA:-$repository/org/eclipse/paho/$name/$version/$name-$version.jar}
    if [ -z "${PAHO_JAVA-}" ] && [ ! -e "$jar" ]; then
        is_present mvn || return 0
        printf 'fetching into %s: %s\n' "$repository" "$name"
        exclusively maven mvn --quiet --batch-mode "-Dmaven.repo.local=$repository" \
            org.apache.maven.plugins:maven-dependency-plugin:3.8.1:get "-Dartifact=org.eclipse.paho:$name:$version" || return 0
    fi
    need javac=default-jdk-headless
    export PAHO_JAVA=$jar
}

prepare_containers() {
    docker info >/dev/null 2>&1 || { printf 'no Docker engine answers\n' >&2 && exit 2; }
    # shellcheck source=scripts/testbed/containers/images.sh
    . "$scripts_dir/testbed/containers/images.sh"
    need_python
    find_compose
}

# build_images FUNCTION...: calls these functions of testbed/containers/images.sh.
build_images() (
    folder=$(mktemp -d)
    trap 'rm -rf "$folder"' EXIT
    # Some images run as other users than root.
    umask 022
    for build in "$@"; do "$build" "$folder"; done
)

# describe COMMAND: prints the comment above its function.
describe() {
    awk -v name="command_$1() {" '$0 == name { printf "%s", text } /^#/ { text = text substr($0, 3) "\n"; next } { text = "" }' "$0"
}

list() {
    local name
    sed -n '2,/^set /s/^# \?//p' "$0"
    printf '\n'
    compgen -A function command_ | while read -r name; do
        printf '  %-13s %s\n' "${name#command_}" "$(describe "${name#command_}" | sed -n 1p)"
    done
}

action=run
case ${1-} in help | --help | -h | --list) action=describe && shift ;; esac
if [ $# -eq 0 ]; then
    list
elif ! declare -F -- "command_$1" >/dev/null; then
    printf 'no command "%s"; scripts/testbed.sh lists them\n' "$1" >&2
    exit 64
elif [ "$action" = describe ]; then
    describe "$1"
else
    # The program's own help may come only after a build.
    case ${2-} in --help | -h) describe "$1" && printf '\n' ;; esac
    "command_$1" "${@:2}"
fi
