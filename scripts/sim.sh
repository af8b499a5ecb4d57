#!/usr/bin/env bash
# Runs both simulations, with optimisations: ./scripts/sim.sh [SEEDS [FILTER] | --fixed [FILTER] | --build]
#
# SEEDS    plays so many fresh seeds (default 5000) and the tests in full size, and prints their figures. TIDEGATE_SIM_FROM names the first
#          seed, and TIDEGATE_SIM_SEED a single one.
# --fixed  plays what CI does: the first seeds, up to 100 for each test, with the same judgement
# --build  only builds them, as for SEEDS
# FILTER   a part of a test's name. The tiers of a million are a measurement, and only run if it has "million".
#          TIDEGATE_SIM_SKIP leaves out the tests that have its value in their names.
#
# The usual SEEDS and FILTER for whole instances:
#   2000 generated      tiers, fleets, orders and faults, with holds and with the defaults
#   1000 no_conduct     faulty brokers and fleets, beside plain proxies; a refactoring must keep its digest
#   2000 no_failover    pools with backups, affinity and a fallback; a refactoring must keep its digest
#   2000 no_incident    EMQX's splits, joins and evacuations, with and without the routing probe
#   500 no_fleet        automatic moves of fleets with expired passwords and changing ids
#   1000 no_brake       ordered moves of fleets with sleepers and changing ids, towards brokers that deny them
#   1000 no_start       starts of brokers whose MQTT port opens before their API, also with the instances; slow APIs
#   1000 no_outage      ports that fail for a while, beside HAProxy; a refactoring must keep its digest
#   1 hundred_thousand  100 000 clients on 4 and on 20 instances; also million and starved_tier
set -euo pipefail
cd "$(dirname "$0")/.."

test=(cargo test --locked --profile sim --no-default-features --features simulation --package tidegate)
# The pure rules, and whole instances. Both name the main package, so that they share their libraries.
rules=("${test[@]}" --package tidegate-tier --test sim)
instances=("${test[@]}" --lib)
filter=${2-}

case ${1-} in
--build) "${rules[@]}" --no-run && exec "${instances[@]}" --no-run || exit ;;
--fixed)
    unset "${!TIDEGATE_SIM_@}"
    options=(--quiet)
    # Optimising the main package takes longer than it saves in so few seeds.
    instances+=(--config profile.sim.package.tidegate.opt-level=0)
    ;;
--help | -h) exec sed -n '2,/^set /s/^# \?//p' scripts/sim.sh ;;
0* | *[!0-9]*) sed -n '2,/^set /s/^# \?//p' scripts/sim.sh >&2 && exit 64 ;;
*)
    export TIDEGATE_SIM_SEEDS=${1:-5000} TIDEGATE_SIM_FULL=1 TIDEGATE_SIM_FROM=${TIDEGATE_SIM_FROM:-$(date +%s)000}
    [ -n "${TIDEGATE_SIM_SEED-}" ] || printf 'TIDEGATE_SIM_FROM=%s\n' "$TIDEGATE_SIM_FROM"
    options=(--include-ignored --nocapture --test-threads 1)
    ;;
esac

skips=(${TIDEGATE_SIM_SKIP:+--skip "$TIDEGATE_SIM_SKIP"})
[[ $filter == *million* ]] || skips+=(--skip million_on_)

status=0
count=0
# play PREFIX COMMAND...: runs the tests that have the prefix and the filter in their names.
play() {
    local list tests
    list=$("${@:2}" -- --list "${skips[@]}" "$1")
    [[ $list == *': test'* ]] || { printf 'no simulation is in: %s\n' "${*:2}" >&2 && exit 1; }
    mapfile -t tests < <(sed -n 's/: test$//p' <<<"$list" | grep -F -- "$filter")
    count=$((count + ${#tests[@]}))
    [ "${#tests[@]}" -eq 0 ] || "${@:2}" -- --exact "${options[@]}" "${tests[@]}" || status=1
}

play "" "${rules[@]}"
play simulation:: "${instances[@]}"
[ "$count" -gt 0 ] || { printf 'no test has "%s" in its name\n' "$filter" >&2 && exit 1; }
exit "$status"
