#!/usr/bin/env bash
# Measures a rotation of the wrapping key at one custodian, and its releases meanwhile.
#   rotation.sh DIR [SHARES [SECONDS]]    DIR is kept and can be used again; default 10000000 shares, rounds of 10 seconds
# NODES is the size of each cluster (default 3). With ROUNDS, releases run only in so many rounds at the start.
# Before: tests/programs.sh
source "$(dirname "$0")/common.sh"
begin "${1:?usage: rotation.sh DIR [SHARES [SECONDS]]}"
wanted=${2:-10000000} seconds=${3:-10}

# Prints the largest value of a metric at the custodian's nodes.
metric() {
    local address
    sed -n 's/^health = "\(.*\)"/\1/p' "$dir"/q/ch/node-*/config.toml | while read -r address; do
        curl -sf "http://$address/metrics" || exit 1
    done | awk -v name="$1" '$1 ~ "^" name "({|$)" && $2 > most {most = $2} END {printf "%d\n", most}'
}
releases() { quorate_rate releases --custodian ch --clients 64 --time "$seconds"; }
is_rotating() {
    local left
    left=$(metric quorate_custodian_shares_under_old_versions) || fail "A node does not answer. See $dir/logs."
    ((left > 0))
}

quorate_up q 11000 ch is sg
while true; do
    shares=$(metric quorate_custodian_shares)
    ((shares < wanted)) || break
    echo "$shares of $wanted shares" >&2
    quorate_rate share-stores --custodian ch --clients 4 --batch 128 --time "$seconds" >/dev/null
done

for _ in 1 2 3 4 5; do record idle releases; done
shares=$(metric quorate_custodian_shares)
# Within 20 seconds of the last rotation, the request would count as its repetition.
((SECONDS > 60)) || sleep 20
began=$EPOCHREALTIME
"$bin/quorate" custodian keys rotate ch --kind wrapping --reason benchmark >>"$dir/logs/bench"
await is_rotating
# The round in which the rotation ends does not count, because it was partly idle.
for ((round = 0; round < ${ROUNDS:-1000000}; round++)); do
    rate=$(releases)
    is_rotating || break
    record rotating echo "$rate"
done
while is_rotating; do sleep 2; done
minutes=$(jq -n "(now - $began) / 60")

median() { awk -F'\t' -v name="$1" '$1 == name {print $2}' "$dir/rows" | jq -s 'sort | .[length / 2 | floor]'; }
grep -q ^rotating "$dir/rows" || fail "The rotation ended within one round. Use more shares, or shorter rounds."
record rotation echo "$minutes"
record "scaled rotation" jq -n "$minutes * 10000000 / $shares"
record during median rotating
record "without a rotation" median idle

table
compare "minutes to rotate the wrapping key of $shares shares" rotation ""
compare "the same for 10⁷ shares" "scaled rotation" "" ≤ 30
compare "releases a second during the rotation" during "without a rotation" ≥ 0.8
