#!/usr/bin/env bash
# Tests the chart and the kustomize files on a Kubernetes of one node: [TIDEGATE=path] scripts/deploy/test-kubernetes.sh [--ipv6] [PYTEST OPTION]...
#
# It needs root, Docker, micromamba, cgroup v1, 2 GB of memory and half an hour. The cluster has its own namespaces, without a
# route out, and ends with this script.
#
# TIDEGATE      the binary for the image [default: the static build of scripts/build-image.sh]
# RELEASED      the binary of the last release [default: from scripts/package/build-released.sh]
# --ipv6        the cluster has only IPv6, and only the tests that install the chart and the kustomize files run
# --rollouts N  how many rollouts in a row, each followed by a change of the number of pods [default: 1]
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/lib/common.sh
. scripts/lib/common.sh

if [ "${1-}" = --ipv6 ]; then
    export CLUSTER_IPV6=yes
    set -- -k "on_ipv6 or kustomize" "${@:2}"
fi

refuse() { printf '%s\n' "$1" >&2 && exit 2; }
[ "$(id -u)" = 0 ] || refuse "the kubelet needs root"
# With v2, the kubelet would enable controllers for the whole host.
[ -e /sys/fs/cgroup/cpuset/cpuset.cpus ] || refuse "this host has no cgroup v1"
docker info >/dev/null 2>&1 || refuse "no Docker engine answers"
need containerd=containerd runc=runc iptables=iptables ip=iproute2 sysctl=procps mosquitto=mosquitto curl=curl openssl=openssl \
    setpriv=util-linux || exit 2
need_python || exit 2
need_conda_environment kubernetes kubernetes-{server,node,client}=1.34 kubernetes-helm=4 etcd coredns cni-plugins ||
    refuse "micromamba did not provide Kubernetes"
RELEASED=${RELEASED:-$(./scripts/package/build-released.sh)}
RELEASED_SOURCE=$(./scripts/package/build-released.sh --source)
export RELEASED_SOURCE
[ -n "$RELEASED_SOURCE" ] || refuse "the upgrade needs the history of this repository"

folder=$(mktemp -d -t tidegate-kubernetes.XXXXXX)
cgroup=$(basename "$folder")
images=(tidegate.test/{current,released,broker}:"${folder##*.}")

clean_up() {
    trap '' INT TERM HUP
    # The end of the first process of a PID namespace ends all others, and with them the mounts and the network.
    # shellcheck disable=SC2046 # One word per job.
    kill -KILL $(jobs -p) 2>/dev/null || true
    wait 2>/dev/null
    local hierarchy deadline=$((SECONDS + 60))
    for hierarchy in /sys/fs/cgroup/*/"$cgroup"; do
        while [ -d "$hierarchy" ] && ! find "$hierarchy" -depth -type d -delete 2>/dev/null; do
            [ "$SECONDS" -lt "$deadline" ] || { printf 'cannot remove %s\n' "$hierarchy" >&2 && break; }
            sleep 0.2
        done
    done
    docker image rm "${images[@]}" >/dev/null 2>&1 || true
    rm -rf --one-file-system "$folder"
}
trap clean_up EXIT
trap 'exit 130' INT TERM HUP

./scripts/build-image.sh ${TIDEGATE:+--binary "$TIDEGATE"} --tag "${images[0]}"
./scripts/build-image.sh --binary "$RELEASED" --tag "${images[1]}"
# The brokers' image has what their preStop hook needs. With its default command, it also serves as the sandbox of all pods.
programs=()
for program in mosquitto sh cat curl sleep; do
    programs+=("$(command -v "$program")")
    install -D "${programs[-1]}" "$folder/broker/rootfs/bin/$program"
done
copy_libraries "$folder/broker/rootfs" "${programs[@]}"
printf 'FROM scratch\nCOPY rootfs/ /\nCMD ["/bin/sleep", "infinity"]\n' >"$folder/broker/Dockerfile"
build_image "${images[2]}" "$folder/broker/Dockerfile" "$folder/broker"
docker save --output "$folder/images.tar" "${images[@]}"

for hierarchy in /sys/fs/cgroup/*/; do mkdir -p "$hierarchy$cgroup"; done
for file in cpuset.cpus cpuset.mems; do cat "/sys/fs/cgroup/cpuset/$file" >"/sys/fs/cgroup/cpuset/$cgroup/$file"; done
# A pod that stalls for 200 ms causes wills that are no fault of the chart. So the cluster comes before other work on this host, of which
# it needs a fifth of a core on average.
echo 65536 >"/sys/fs/cgroup/cpu/$cgroup/cpu.shares"

export CLUSTER_FOLDER=$folder CLUSTER_TAG=${folder##*.} CLUSTER_PROGRAMS=$TIDEGATE_TOOLS/kubernetes
# A shell is the first process, because that has to collect the orphans.
setpriv --pdeathsig KILL unshare --net --mount --uts --ipc --pid --fork --kill-child --mount-proc \
    bash -c 'python3 -u -m pytest "$@"; exit' bash scripts/testbed/kubernetes --basetemp "$folder/pytest" "$@" &
wait $!
