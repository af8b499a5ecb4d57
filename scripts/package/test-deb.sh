#!/usr/bin/env bash
# Builds the Debian package and tests it in a container with systemd: ./scripts/package/test-deb.sh [--binary FILE | --package FILE]
#
# Tests installation, start, a message over TLS, sandboxing, reloads, an invalid configuration, a crash, a hang, an upgrade beside needrestart,
# five upgrades under clients with TLS, a stop after an upgrade, remove and purge, and apt from the last release and back. Clients connect during reloads, crashes and upgrades,
# and none may be refused. With the files of `init`, the service is killed and stopped under clients with wills.
# Finally, a new container takes over from an old one. Takes two minutes, and a minute more on the first run, which builds the container's image.
#
# --binary FILE  packages this binary [default: builds a release]
# --package FILE tests this package and builds none
# --image        only builds the container's image
# --host NAME    only installs the package in a container of this name, and leaves that running for another test
# RELEASED       the binary of the last release [default: from scripts/package/build-released.sh]
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/lib/common.sh
. scripts/lib/common.sh

binary=()
package=""
image_only=no
host=""
while [ $# -gt 0 ]; do
    case $1 in
    --binary) binary=(--binary "$2") && shift 2 ;;
    --package) package=$2 && shift 2 ;;
    --host) host=$2 && shift 2 ;;
    --image) image_only=yes && shift ;;
    *) sed -n 2,13p "$0" >&2 && exit 64 ;;
    esac
done

engine_for "the Debian package" || exit 0
need mmdebstrap=mmdebstrap openssl=openssl

packages=systemd,systemd-sysv,mosquitto,mosquitto-clients,openssl,procps,python3,man-db,sudo,lego,needrestart
# The tag depends on the list of packages, so a changed list leads to a new image.
image=tidegate-test-init:$(printf '%s' "$packages" | cksum | cut -d ' ' -f 1)
box=${host:-tidegate-test-init}
# Prefix of three containers that share a network namespace, as in a Kubernetes pod.
pod=tidegate-test-pod
visitors=(python3 -m testbed.containers.visitors)
state=$(mktemp -d)
# shellcheck disable=SC2317,SC2329 # Called by the trap.
finish() {
    local status=$?
    if [ "$status" -ne 0 ]; then
        within journalctl --no-pager --lines 40 --unit tidegate 2>/dev/null || true
    fi
    docker rm --force --volumes "$box" "$pod"-{1..5} "$pod-new" "$pod-old" "$pod" >/dev/null 2>&1 || true
    docker volume rm "$pod" >/dev/null 2>&1 || true
    rm -rf "$state"
}
if [ "$image_only" = yes ] || [ -n "$host" ]; then trap 'rm -rf "$state"' EXIT; else trap finish EXIT; fi

within() { docker exec "$box" "$@"; }
step() { printf -- '- %s\n' "$1"; }
fail() { printf 'FAILED: %s\n' "$1" >&2 && exit 1; }
# wait_until WHAT COMMAND...: repeats the command until it succeeds. After 20 s the test fails.
wait_until() {
    local what=$1 end=$((SECONDS + 20))
    shift
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$end" ] || fail "not within 20 s: $what"
        sleep 0.1
    done
}
main_pid() { within systemctl show --property MainPID --value tidegate; }
# succeeded PID: whether another process than PID runs the service and is ready.
succeeded() { [ "$(main_pid)" != "$1" ] && within systemctl is-active --quiet tidegate && within tidegate status; }
serial() {
    within sh -c 'openssl s_client -connect 127.0.0.1:8883 </dev/null 2>/dev/null | openssl x509 -noout -serial'
}
serves() { [ "$(serial)" = "$1" ]; }
certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=localhost -set_serial "$1" \
        -addext 'subjectAltName=DNS:localhost' -keyout "$state/server.key" -out "$state/server.crt" 2>/dev/null
    chmod 0640 "$state/server.key" "$state/server.crt"
    docker cp "$state/server.key" "$box:/etc/tidegate/server.key"
    docker cp "$state/server.crt" "$box:/etc/tidegate/server.crt"
    within chgrp tidegate-keys /etc/tidegate/server.key /etc/tidegate/server.crt
}
# clients CONTAINER WHAT COMMAND...: runs the command while fifty clients a second connect. They begin 0.5 s before it and
# end 0.5 s after it. None may be refused or time out. A killed process may lose some of its accepted connections.
clients() {
    local where=$1 what=$2 log=$state/clients client
    shift 2
    : >"$log"
    docker exec "$where" "${visitors[@]}" 1884 --rate 50 >"$log" &
    client=$!
    wait_until "clients that come and go" grep -q arriving "$log"
    sleep 0.5
    "$@"
    sleep 0.5
    docker exec "$where" pkill -TERM -f 'visitors 1884 --rate'
    wait "$client"
    printf '  %s: %s\n' "$what" "$(sed -n 2p "$log")"
    if grep -qE 'Refused|Timeout|connack|nobody' "$log"; then fail "clients were refused: $what"; fi
}
nobody_failed() { grep -qxF 'harm: {}' "$state/clients" || fail "clients were cut: $(cat "$state/clients")"; }
# message: sends a message with QoS 1 over TLS through tidegate to mosquitto and receives it again.
message() {
    # Retained, so that it does not matter when the subscription is there.
    local options=(-h localhost -p 8883 --cafile /etc/tidegate/server.crt -t t -q 1) text=hello-$RANDOM
    within timeout 10 mosquitto_pub "${options[@]}" -r -m "$text" && [ "$(within timeout 10 mosquitto_sub "${options[@]}" -C 1)" = "$text" ]
}
# only_root_is_served: an operator with sudo sees the clients, and another user only the metrics.
only_root_is_served() {
    within runuser -u operator -- sudo tidegate top --once >/dev/null || fail "sudo tidegate top"
    within runuser -u nobody -- tidegate clients >"$state/log" 2>&1 && fail "another user is served"
    grep -q 'with sudo' "$state/log" || fail "the refusal does not name sudo: $(cat "$state/log")"
    within runuser -u nobody -- python3 -c 'import urllib.request as web; web.urlopen("http://127.0.0.1:9090/metrics")' || fail "no metrics for another user"
}
# apt_installs PACKAGE: installs it as an operator's script would, with nobody to answer a question.
apt_installs() {
    within apt-get install --yes --allow-downgrades --reinstall "$1" >"$state/log" 2>&1 || { cat "$state/log" >&2 && fail "apt-get install $1"; }
}
# resolves: whether port 53 answers the tier's name.
resolves() {
    within python3 -c 'import asyncio, testbed.names.dns as dns
assert asyncio.run(dns.look_up("127.0.0.1")).addresses == ("127.0.0.1",)'
}

if [ -z "$(docker image ls --quiet "$image")" ]; then
    if [ "$(id -u)" -ne 0 ] && ! command -v newuidmap >/dev/null; then
        skip "the Debian package" "only root or newuidmap (Debian: uidmap) can build the container's image"
        exit 0
    fi
    step "build the container image with systemd"
    suite=$(. /etc/os-release && printf '%s' "$VERSION_CODENAME")
    mmdebstrap --quiet --variant=minbase --include="$packages" "$suite" "$state/root.tar" 2>"$state/log" ||
        { cat "$state/log" >&2 && exit 1; }
    docker import "$state/root.tar" "$image" >/dev/null
    rm "$state/root.tar"
fi
[ "$image_only" = no ] || exit 0

if [ -z "$package" ]; then
    step "package"
    ./scripts/build-deb.sh "${binary[@]}" --out "$state"
    package=$(echo "$state"/*.deb)
fi

# Only the network settings belong to a container. fs.nr_open would change the host.
mapfile -t sysctls < <(sed -n 's/^\(net\.[^ ]*\) = /--sysctl=\1=/p' deploy/systemd/90-tidegate.conf)

# These are the only privileges that systemd needs as init. The container has its own control groups, not the host's.
# Without CAP_SYS_RESOURCE, systemd lowers the unit's limit of descriptors and does not set its OOM score.
# needrestart needs SYS_PTRACE to see which binary the service runs.
docker rm --force "$box" >/dev/null 2>&1 || true
docker run --detach --name "$box" --network none --cgroupns private --cap-add SYS_ADMIN --cap-add NET_ADMIN --cap-add SYS_PTRACE \
    --security-opt seccomp=unconfined --security-opt apparmor=unconfined --env container=docker \
    --tmpfs /run --tmpfs /run/lock "${sysctls[@]}" "$image" sh -c '
        for groups in /sys/fs/cgroup/systemd /sys/fs/cgroup; do
            mount -o remount,bind,rw "$groups" && break
        done
        exec /sbin/init' >/dev/null
wait_until "systemd is running" within systemctl is-system-running
within systemctl start mosquitto

step "install: the service is neither enabled nor started, all files belong to root"
docker cp "$package" "$box:/tidegate.deb"
within dpkg --install /tidegate.deb >"$state/log" 2>&1 || { cat "$state/log" >&2 && fail "dpkg --install"; }
[ -z "$host" ] || exit 0
within sh -c 'systemctl is-enabled tidegate || systemctl is-active tidegate' >/dev/null && fail "enabled or started by the installation"
within tidegate check -c /etc/tidegate/tidegate.toml >/dev/null || fail "the packaged configuration is invalid"
[ -z "$(within sh -c 'dpkg --listfiles tidegate | xargs stat -c "%U:%G %n" | grep -v ^root:root')" ] || fail "some files do not belong to root"

step "manual pages, completions, the schema for editors"
within man --where tidegate tidegate-drain >/dev/null || fail "no manual pages"
# shellcheck disable=SC2016 # The container's shell expands it.
complaints=$(within sh -c 'for page in /usr/share/man/man1/tidegate*; do man --warnings "$page" 2>&1 >/dev/null; done')
[ -z "$complaints" ] || fail "manual pages: $complaints"
within bash -c '. /usr/share/bash-completion/completions/tidegate && complete -p tidegate' >/dev/null || fail "no completions"
# shellcheck disable=SC2016
within sh -c 'test -s "$(sed -n "1s|^#:schema file://||p" /etc/tidegate/tidegate.toml)"' || fail "no schema where the file says"

step "unit: systemd-analyze"
within systemd-analyze verify tidegate.service
# The exposure may be at most 2.0 of 10. systemd rates that better than "OK".
within systemd-analyze security --threshold=20 --no-pager tidegate.service | tail -n 1

step "start: notify, a message over TLS, the name on port 53"
certificate 11
cat >"$state/tidegate.toml" <<'TOML'
[drain]
delay = "0s"
grace = "1s"
timeout = "5s"

[[listeners]]
name = "mqtts"
bind = "0.0.0.0:8883"
tls = { cert = "/etc/tidegate/server.crt", key = "/etc/tidegate/server.key" }

[[listeners]]
name = "mqtt"
bind = "0.0.0.0:1884"

[name_server]
zone = "mqtt.site.example"
addresses = ["127.0.0.1"]
name_servers = ["lb-1.site.example"]
ttl = "1s"

[pools.local]
endpoints = ["127.0.0.1:1883"]
health = { probe = "mqtt", interval = "500ms" }
TOML
chmod 0644 "$state/tidegate.toml"
docker cp "$state/tidegate.toml" "$box:/etc/tidegate/tidegate.toml"
docker cp scripts/testbed "$box:/testbed"
within systemctl enable --quiet --now tidegate
wait_until "ready" within tidegate status
within tidegate status
message || fail "a message over TLS"
wait_until "the name" resolves

step "without a token, the API serves root and no other user, also with instance.sandbox"
within sh -ec 'useradd --no-user-group operator && echo "operator ALL=(ALL) NOPASSWD: ALL" >/etc/sudoers.d/operator'
only_root_is_served
within sh -ec 'sed -i "1i instance.sandbox = true" /etc/tidegate/tidegate.toml && systemctl restart tidegate'
only_root_is_served
within sh -ec 'sed -i 1d /etc/tidegate/tidegate.toml && systemctl restart tidegate'
wait_until "ready" within tidegate status

step "under a unit without netlink, the instance is ready, and its refusal of root names the fix"
within sh -ec 'mkdir -p /run/systemd/system/tidegate.service.d && cd /run/systemd/system/tidegate.service.d &&
    printf "[Service]\nRestrictAddressFamilies=~AF_NETLINK\n" >netlink.conf && systemctl daemon-reload && systemctl restart tidegate'
wait_until "ready" within tidegate status
within tidegate clients >"$state/log" 2>&1 && fail "a user who cannot be found is served"
grep -q AF_NETLINK "$state/log" || fail "the refusal does not name AF_NETLINK: $(cat "$state/log")"
within sh -ec 'rm /run/systemd/system/tidegate.service.d/netlink.conf && systemctl daemon-reload && systemctl restart tidegate'
wait_until "ready" within tidegate status

step "hardening, as the kernel sees it"
pid=$(main_pid)
status=$(within cat "/proc/$pid/status")
# 400: CAP_NET_BIND_SERVICE alone.
for line in $'CapEff:\t0000000000000400' $'CapBnd:\t0000000000000400' $'NoNewPrivs:\t1' $'Seccomp:\t2'; do
    grep -qF "$line" <<<"$status" || fail "not in /proc/PID/status: $line"
done
[ "$(within stat -c %u "/proc/$pid")" -ge 61184 ] || fail "not a dynamic user: $(within stat -c %U "/proc/$pid")"
[ "$(within sh -c "awk '/open files/ { print \$4, \$5 }' /proc/$pid/limits | tr ' ' '\n' | sort -u | wc -l")" -eq 1 ] ||
    fail "soft and hard limit of descriptors differ"

step "reload: a renewed certificate, the process stays"
certificate 22
clients "$box" "five reloads" within sh -ec 'for turn in 1 2 3 4 5; do systemctl reload tidegate; done'
nobody_failed
serves serial=16 || fail "the reload has ended, and the old certificate is served"
[ "$(main_pid)" = "$pid" ] || fail "reload started another process"

step "reload with an unknown key fails, changes nothing, and logs the key"
within sh -c 'printf "\n[drian]\n" >>/etc/tidegate/tidegate.toml'
within systemctl reload tidegate 2>/dev/null && fail "systemctl reload succeeds with an invalid configuration"
wait_until "its line in the journal" within sh -c 'journalctl --unit tidegate | grep -q drian'
message || fail "a message after a bad reload"

step "restart with the invalid configuration fails, and systemd does not retry"
within systemctl restart tidegate 2>/dev/null && fail "started with a wrong configuration"
# This is longer than RestartSec.
sleep 2.5
[ "$(within systemctl show --property ActiveState --value tidegate)" = failed ] || fail "it is still trying"
[ "$(within systemctl show --property NRestarts --value tidegate)" = 0 ] || fail "started over and over"
within sh -c 'sed -i /drian/d /etc/tidegate/tidegate.toml && systemctl reset-failed tidegate && systemctl start tidegate'

step "killed: systemd restarts it, and clients wait meanwhile"
killed() {
    local pid
    pid=$(main_pid)
    within kill -KILL "$pid"
    wait_until "another process" succeeded "$pid"
}
clients "$box" "killed" killed

step "hung: the watchdog restarts it"
within sh -c 'mkdir -p /run/systemd/system/tidegate.service.d && cd /run/systemd/system/tidegate.service.d &&
    printf "[Service]\nWatchdogSec=4s\nTimeoutAbortSec=1s\n" >short.conf && systemctl daemon-reload && systemctl restart tidegate'
pid=$(main_pid)
within kill -STOP "$pid"
wait_until "another process" succeeded "$pid"
within sh -c 'journalctl --unit tidegate | grep -q "Watchdog timeout"' || fail "it was not the watchdog"
message || fail "a message after all that"

step "upgrade: the new process takes over with all plain clients, the old one keeps those with TLS"
# As on Ubuntu Server, needrestart restarts outdated services after each run of apt, without asking.
# shellcheck disable=SC2016 # It is Perl.
printf '%s\n' '$nrconf{restart} = "a";' | docker exec --interactive "$box" tee /etc/needrestart/conf.d/automatic.conf >/dev/null
old=$(main_pid)
docker exec "$box" "${visitors[@]}" 1884 --stay 20 >"$state/plain" &
plain=$!
docker exec "$box" "${visitors[@]}" 8883 --ca /etc/tidegate/server.crt --stay 20 >"$state/tls" &
tls=$!
wait_until "clients that stay" grep -q ready "$state/plain"
wait_until "clients with TLS that stay" grep -q ready "$state/tls"
clients "$box" "upgraded" apt_installs /tidegate.deb
nobody_failed
succeeded "$old" >/dev/null || fail "the old process has the service"
message || fail "a message after the upgrade"
wait_until "the name after a crash, a hang and an upgrade" resolves
new=$(main_pid)
# The installation of any other package runs needrestart, too.
within needrestart -l >"$state/log" 2>&1
grep -q 'restart tidegate.service' "$state/log" || fail "needrestart has not noticed the old process: $(cat "$state/log")"
# This is longer than WatchdogSec, so systemd must be watching the new process by now.
sleep 4.5
[ "$(main_pid)" = "$new" ] || fail "the new process did not stay"
within kill -0 "$old" || fail "the old process did not stay"
within tidegate clients --listener mqtt >"$state/joined"
grep -q 127.0.0.1 "$state/joined" || fail "the new process has no plain client"
docker exec "$box" pkill -TERM -f 'visitors 1884'
wait "$plain"
grep -qxF 'harm: {}' "$state/plain" || fail "plain clients were cut"

step "killed while the old one still has clients"
clients "$box" "killed after an upgrade" killed
within kill -0 "$old" 2>/dev/null && fail "the old process still runs"
docker exec "$box" pkill -TERM -f 'visitors 8883'
wait "$tls"

# stay CONTAINER NAME CA: connects four clients with TLS, which never reconnect.
stay() {
    docker exec "$1" "${visitors[@]}" 8883 --ca "$3" --stay 4 >"$state/$2" &
    wait_until "clients with TLS that stay" grep -q ready "$state/$2"
}
# has_clients COUNT COMMAND...: whether the instance that this command asks has so many.
has_clients() { [[ $("${@:2}" status --json | tr -d ' \n') == *"\"joined\":$1,"* ]]; }
# meets_old_processes SIGNAL COMMAND...: the instance has five old processes with four clients each. SIGNAL sends its argument to the oldest.
meets_old_processes() {
    local signal=$1
    shift
    wait_until "twenty clients" has_clients 20 "$@"
    [ "$("$@" status | grep -c '^old process .* 4 clients')" = 5 ] || fail "no five old processes: $("$@" status)"
    "$signal" STOP
    "$@" kick nobody >"$state/log" 2>&1 && fail "kick succeeds beside a suspended old process"
    grep -q 'old process' "$state/log" || fail "kick does not name the old process: $(cat "$state/log")"
    "$signal" CONT
    wait_until "the answer of the old process" "$@" kick nobody
    has_clients 20 "$@" || fail "the suspended process has lost clients"
    "$signal" KILL
    wait_until "the end of four clients" has_clients 16 "$@"
    printf '  %s\n' "$("$@" retire | tail -n 1)"
    has_clients 0 "$@" || fail "retire has left clients"
}
step "five upgrades and a failed one close nobody; an old process is suspended and killed, and the others retire"
oldest=$(main_pid)
for number in 1 2 3 4 5; do
    stay "$box" "tls-$number" /etc/tidegate/server.crt
    old=$(main_pid)
    within dpkg --install /tidegate.deb >/dev/null
    wait_until "another process" succeeded "$old"
done
new=$(main_pid)
within sh -c 'printf "\n[drian]\n" >>/etc/tidegate/tidegate.toml && dpkg --install /tidegate.deb' >/dev/null 2>&1
within sed -i /drian/d /etc/tidegate/tidegate.toml
signal_oldest() { within kill "-$1" "$oldest"; }
meets_old_processes signal_oldest within tidegate
wait_until "one process" within sh -c 'pgrep --count --exact tidegate | grep -qx 1'
[ "$(main_pid)" = "$new" ] || fail "the end of an old process has restarted the service"
docker exec "$box" pkill -TERM -f 'visitors 8883'
wait

# ends_gracefully COMMAND PROCESSES VISITOR...: upgrades under twenty such clients, which leaves so many processes. `systemctl COMMAND`
# follows without a daemon-reload, after which systemd would treat the new process as its own.
ends_gracefully() {
    local command=$1 processes=$2 visitor cursor drained
    docker exec "$box" "${visitors[@]}" "${@:3}" --stay 20 >"$state/staying" &
    visitor=$!
    wait_until "clients that stay" grep -q ready "$state/staying"
    within dpkg --install /tidegate.deb >/dev/null
    wait_until "$processes processes" within sh -c "pgrep --count --exact tidegate | grep -qx $processes"
    cursor=$(within journalctl --lines 0 --show-cursor | sed -n 's/^-- cursor: //p')
    within systemctl "$command" tidegate
    within journalctl --sync
    within journalctl --unit tidegate --after-cursor "$cursor" --output cat >"$state/log"
    drained=$(grep -c 'reason="drained"' "$state/log") || true
    docker exec "$box" pkill -TERM -f "visitors $3"
    wait "$visitor"
    if [ "$drained" != 20 ] || grep -qE 'at once|Failed with result' "$state/log"; then
        fail "systemctl $command after an upgrade is not graceful: $drained of 20 clients were drained"
    fi
    within systemctl start tidegate
}
step "a stop or a restart straight after an upgrade is graceful, with or without an old process"
for command in stop restart; do
    ends_gracefully "$command" 1 1884
    ends_gracefully "$command" 2 8883 --ca /etc/tidegate/server.crt
done
# The sandbox hides a process from the others of its user.
within sh -ec 'sed -i "1i instance.sandbox = true" /etc/tidegate/tidegate.toml && systemctl restart tidegate'
ends_gracefully stop 1 1884
within sh -ec 'sed -i 1d /etc/tidegate/tidegate.toml && systemctl restart tidegate'

step "an upgrade with an invalid configuration changes nothing"
old=$(main_pid)
within sh -c 'printf "\n[drian]\n" >>/etc/tidegate/tidegate.toml'
within dpkg --install /tidegate.deb >"$state/refused" 2>&1
grep -q "keeps running" "$state/refused" || fail "the installation does not say so"
within sed -i /drian/d /etc/tidegate/tidegate.toml
[ "$(main_pid)" = "$old" ] || fail "another process has the service"
within tidegate status >/dev/null || fail "the old process does not serve"

step "remove: stopped, disabled, the configuration stays"
within dpkg --remove tidegate >/dev/null
within sh -c 'pgrep -x tidegate || test -e /usr/bin/tidegate || test -e /lib/systemd/system/tidegate.service ||
    ls /etc/systemd/system/*.wants/tidegate.service 2>/dev/null' && fail "something is left that should not be"
within test -e /etc/tidegate/tidegate.toml || fail "the configuration is gone"

step "purge: only the operator's keys are left"
within dpkg --purge tidegate >/dev/null
[ "$(within sh -c 'ls /etc/tidegate')" = $'server.crt\nserver.key' ] || fail "in /etc/tidegate: $(within ls /etc/tidegate)"

step "the files of init, unchanged: the service and a second instance, under ten clients with wills"
within dpkg --install /tidegate.deb >/dev/null
within sh -ec 'rm -r /run/systemd/system/tidegate.service.d && systemctl daemon-reload
    tidegate init tier --brokers 127.0.0.1:1883,127.0.0.1:1885 --tier 127.0.0.2,127.0.0.3 >/dev/null
    install -g tidegate-keys -m 0640 tier/gossip.keys tier/*.token tier/server.* /etc/tidegate/
    install -m 0644 tier/lb-1.toml /etc/tidegate/tidegate.toml
    systemctl enable --quiet --now tidegate
    systemd-run --quiet --unit lb-2 tidegate run /tier/lb-2.toml
    printf "127.0.0.2 tier\n127.0.0.3 tier\n" >>/etc/hosts'
ask() { within tidegate --admin "http://$1:9090" --token-file /tier/admin.token "${@:2}"; }
# lists HOST COUNT PATTERN COMMAND...: whether so many lines of the command's output at that instance match.
lists() { [ "$(ask "$1" "${@:4}" | grep -c "$3")" = "$2" ]; }
# wills: prints the number of wills since the last call. The broker queues them for this persistent session.
wills() { within sh -c 'mosquitto_sub -i backend -c -q 1 -t wills -W 2 2>/dev/null | wc -l'; }
wait_until "a tier of two" lists 127.0.0.2 2 ' alive ' members
wills >/dev/null
# Each client tries the addresses in their order, so it prefers the service.
for number in {1..10}; do
    within systemd-run --quiet --unit "device-$number" \
        mosquitto_sub -h tier -i "device-$number" -t commands --will-topic wills --will-payload gone --will-qos 1
done
wait_until "the clients" lists 127.0.0.2 10 device- clients --here
ask 127.0.0.2 ban 192.0.2.9 >/dev/null

step "killed: each will is published once, and the clients return"
within kill -KILL "$(main_pid)"
wait_until "the clients after the crash" lists 127.0.0.2 10 device- clients --here
wait_until "a tier of two after the crash" lists 127.0.0.2 2 ' alive ' members
[ "$(wills)" = 10 ] || fail "the crash did not publish each will once"

step "stopped: the clients move to the other instance, each will is published once, and the ban is stored"
# They also move to another broker, so that no takeover of a session publishes a will.
within systemd-run --quiet --unit second-broker mosquitto -p 1885
wait_until "the second broker" lists 127.0.0.3 1 ':1885  *up ' pools
ask 127.0.0.3 drain 127.0.0.1:1883 >/dev/null
within systemctl stop tidegate
[ "$(within systemctl show --property Result --value tidegate)" = success ] || fail "no graceful shutdown"
wait_until "the clients at the other instance" lists 127.0.0.3 10 device- clients --here
[ "$(wills)" = 10 ] || fail "the graceful shutdown did not publish each will once"
within sh -c 'systemctl stop "device-*" && systemctl stop lb-2 && systemctl start tidegate'
lists 127.0.0.2 1 192.0.2.9 bans || fail "the ban is lost"
ask 127.0.0.2 undrain 127.0.0.1:1883 >/dev/null
within dpkg --purge tidegate >/dev/null

# runs PACKAGE: whether the service runs the binary of that package. Until the next release has its number, both have the same version.
runs() {
    # shellcheck disable=SC2016 # The container's shell expands it.
    within sh -c 'dpkg-deb --fsys-tarfile "$0" | tar --extract --to-stdout ./usr/bin/tidegate | cmp - /usr/bin/tidegate' "$1" &&
        [[ $(within tidegate status --json | tr -d ' ') == *"\"version\":\"$(within dpkg-deb --field "$1" Version)\""* ]]
}
# apt_takes_over PACKAGE: installs it, and waits until its process has replaced the running one.
apt_takes_over() {
    local old
    old=$(main_pid)
    apt_installs "$1"
    wait_until "another process" succeeded "$old"
    wait_until "the version of $1" runs "$1"
    # shellcheck disable=SC2016 # The container's shell expands it.
    wait_until "the end of the old process" within sh -c '[ "$(pgrep --count --exact tidegate)" = 1 ]'
}
released=${RELEASED:-$(./scripts/package/build-released.sh)}
if [ -n "$released" ]; then
    step "apt: from the package of the last release to this one, and back"
    # That release's own script makes its package, with the unit and the configuration file that it had.
    mkdir "$state/released"
    git archive "$("$released" version | sed 's/.*commit \(.*\))/\1/')" | tar --extract --directory "$state/released"
    "$state/released/scripts/build-deb.sh" --binary "$(realpath "$released")" --out "$state/released" >/dev/null
    docker cp "$state"/released/*.deb "$box:/released.deb"
    within dpkg --install /released.deb >/dev/null
    docker cp "$state/tidegate.toml" "$box:/etc/tidegate/tidegate.toml"
    within systemctl enable --quiet --now tidegate
    wait_until "the last release" runs /released.deb
    within tidegate ban 192.0.2.1 >/dev/null
    docker exec "$box" "${visitors[@]}" 1884 --stay 20 >"$state/plain" &
    plain=$!
    wait_until "clients that stay" grep -q ready "$state/plain"
    for next in /tidegate.deb /released.deb; do
        clients "$box" "to $(within dpkg-deb --field "$next" Version)" apt_takes_over "$next"
        nobody_failed
        within cat /etc/tidegate/tidegate.toml | cmp - "$state/tidegate.toml" || fail "the configuration has changed"
        [[ $(within tidegate bans) == *192.0.2.1* ]] || fail "the ban is lost"
    done
    docker exec "$box" pkill -TERM -f 'visitors 1884'
    wait "$plain"
    grep -qxF 'harm: {}' "$state/plain" || fail "plain clients were cut"
    within test -e /etc/needrestart/conf.d/tidegate.conf || fail "the rollback has removed the file for needrestart"
else
    skip_unavoidably "apt from the last release" "git is missing, or this clone lacks its commit"
fi

step "journald: the manual's setting lifts the rate limit"
within sh -c 'echo RateLimitBurst=10 >>/etc/systemd/journald.conf && systemctl restart systemd-journald'
# journal_keeps UNIT [OPTION]...: prints how many of 500 lines of such a unit reach the journal.
journal_keeps() {
    # journald finds the unit of a line only while its process runs.
    within systemd-run --quiet --service-type oneshot --unit "$1" "${@:2}" sh -c 'seq --format line-%g 500 && sleep 1'
    within journalctl --sync
    within journalctl --unit "$1" --output cat | grep -c '^line-'
}
kept=$(journal_keeps limited) || fail "journald keeps no line"
[ "$kept" -lt 500 ] || fail "journald has no rate limit"
advice=$(grep -o 'LogRateLimit[A-Za-z]*=[0-9a-z]*' docs/monitoring.md | head -n 1)
[ "$(journal_keeps unlimited --property "$advice")" = 500 ] || fail "journald drops lines with $advice"

step "containers: a new one takes over from the old one"
dpkg-deb --extract "$package" "$state/package"
./scripts/build-image.sh --binary "$state/package/usr/bin/tidegate" --tag tidegate:test-package >/dev/null
cat >"$state/container.toml" <<'TOML'
[instance]
name = "lb-1"
handover = "/run/tidegate/handover.sock"

[[listeners]]
bind = "0.0.0.0:1884"

[[listeners]]
bind = "0.0.0.0:8883"
tls = { cert = "server.crt", key = "server.key" }

[pools.local]
endpoints = ["127.0.0.1:1883"]
TOML
chmod 0644 "$state/container.toml" "$state"/server.{crt,key}
docker run --detach --name "$pod" --network none "$image" mosquitto >/dev/null
docker cp scripts/testbed "$pod:/testbed"
docker cp "$state/server.crt" "$pod:/server.crt"
# container NAME: starts a container and waits until its instance is ready.
container() {
    docker create --name "$pod-$1" --network "container:$pod" --volume "$pod:/run/tidegate" tidegate:test-package >/dev/null
    docker cp "$state/container.toml" "$pod-$1:/etc/tidegate/tidegate.toml"
    for file in server.crt server.key; do docker cp "$state/$file" "$pod-$1:/etc/tidegate/$file"; done
    docker start "$pod-$1" >/dev/null
    wait_until "the $1 container" sh -c "docker logs $pod-$1 2>&1 | grep -q ' started instance'"
}
container old
docker exec "$pod-old" /tidegate top --once >/dev/null || fail "the image does not serve its own user"
docker exec --user 0 "$pod-old" /tidegate top --once >/dev/null || fail "the image does not serve root"
docker exec --user 65534 "$pod-old" /tidegate clients >/dev/null 2>&1 && fail "the image serves another user"
wait_until "the health check as another user" docker exec --user 65534 "$pod-old" /tidegate status
docker exec "$pod" "${visitors[@]}" 1884 --stay 20 >"$state/idle" &
idle=$!
wait_until "clients that stay" grep -q ready "$state/idle"
clients "$pod" "another container" container new
nobody_failed
wait_until "the end of the old container, whose clients have gone over" \
    sh -c "docker inspect --format '{{.State.Status}}' $pod-old | grep -q exited"
docker exec "$pod" pkill -TERM -f 'visitors 1884'
wait "$idle"
grep -qxF 'harm: {}' "$state/idle" || fail "clients of the old container were cut"

step "containers: five upgrades close nobody; an old one is suspended and killed, and the others retire"
for number in 1 2 3 4 5; do
    stay "$pod" "tls-$number" /server.crt
    container "$number"
done
signal_container() { docker kill --signal "$1" "$pod-new" >/dev/null; }
meets_old_processes signal_container docker exec "$pod-5" /tidegate
for number in 1 2 3 4; do
    [ "$(timeout 20 docker wait "$pod-$number")" = 0 ] || fail "a retired container has not exited with 0"
done
docker exec "$pod" pkill -TERM -f 'visitors 8883'
wait
printf 'the package was installed, run, broken, upgraded and removed\n'
