#!/usr/bin/env bash
# Measures cold reads with realistic latencies between jurisdictions. Runs as a harmless nemesis:
#   tests/programs.sh && export QUORATE_BIN=$PWD/target/programs
#   $QUORATE_BIN/quorate-jepsen run --topology small --distances --workload append --rate 2 --time 45 --nemesis script:tests/bench/cold.sh
# Results go to the run's history, and to OUT if set. The fastest quorum in `small` is sg, ch and de (115 ms round trip).
set -euo pipefail
[ "$1" = inject ] || exit 0
quorate=${QUORATE_BIN:?name the directory with the programs}/quorate
keystore=$(mktemp -d)
trap 'rm -rf "$keystore"' EXIT
"$quorate" login --name bench --keystore "$keystore/bench" >&2
# Leases last five seconds in this topology.
figures=$("$quorate" --json --keystore "$keystore/bench" bench cold --clients 1 --cold-chats 40 --settle 7 --time 12 2>/dev/null)
echo "$figures" | tee -a "${OUT:-/dev/null}"
