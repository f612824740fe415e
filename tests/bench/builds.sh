#!/usr/bin/env bash
# Compares the speed of two release builds of `quorate`, each with an embedded deployment of its own.
#   builds.sh BEFORE AFTER [ROUNDS [SECONDS]]     default: 5 rounds of 3 seconds
# The builds take turns. A ratio above 1 means that AFTER is faster. Needs jq.
set -euo pipefail
usage="usage: builds.sh BEFORE AFTER [ROUNDS [SECONDS]]"
builds=("${1:?$usage}" "${2:?$usage}") rounds=${3:-5} seconds=${4:-3}
dir=$(mktemp -d) pids=()
trap 'kill "${pids[@]}"; wait; rm -rf "$dir"' EXIT

quorate() { "${builds[$1]}" --deployment "$dir/$1" --json "${@:2}"; }

for n in 0 1; do
    "${builds[n]}" --deployment "$dir/$n" dev --topology "$(dirname "$0")/small.toml" >"$dir/$n.log" 2>&1 &
    pids+=($!)
    for _ in $(seq 60); do
        sleep 2
        quorate "$n" status &>/dev/null && quorate "$n" login --name bench &>/dev/null && continue 2
    done
    echo "${builds[n]} did not start: $(cat "$dir/$n.log")" >&2
    exit 1
done

echo "| case | before, per second | after | median ratio | range |"
echo "|---|---|---|---|---|"
for case in writes reads pages {share-stores,releases}" --clients 64 --batch "{1,32} "objects --clients 1"; do
    for round in $(seq "$rounds"); do
        for n in $((round % 2)) $((1 - round % 2)); do
            # shellcheck disable=SC2086
            quorate "$n" bench $case --time "$seconds" | jq -s 'map(.items_per_second)' >"$dir/$n.rates"
        done
        jq -s transpose "$dir"/{0,1}.rates
    done | jq -rs --arg case "$case" '
        def median: sort | .[length / 2 | floor];
        transpose[] | map(.[1] / .[0] * 100 | round / 100) as $ratios | transpose | map(median | round)
        | "| `\($case)` | \(.[0]) | \(.[1]) | \($ratios | median) | \($ratios | min) to \($ratios | max) |"'
done
