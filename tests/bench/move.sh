#!/usr/bin/env bash
# Moves keys from 3 of 5 custodians to 3 of 5 with one new custodian, and measures reads meanwhile.
# It compares them with the same reads before the move, beside sha256sum on each core.
#   move.sh DIR [KEYS]     DIR must be new; default 1000000
# NODES is the size of each cluster (default 1), RATE the move's --rate, SAMPLE the seconds of one measurement (default 3).
# Before: tests/programs.sh
source "$(dirname "$0")/common.sh"
begin "${1:?usage: move.sh DIR [KEYS]}"
keys=${2:-1000000} old="br ch de is sg"
quorate() { "$bin/quorate" "$@" 2>>"$dir/logs/bench"; }
cluster() { printf '%s\n' "$1" {name,jurisdiction,entity,provider,network}" = \"$2\"" "nodes = ${NODES:-1}"; }

{
    cluster '[home]' ae
    for name in $old nz; do cluster '[[custodian]]' "$name"; done
    printf '%s\n' '[policy.default]' 'threshold = 3' 'members = ["br", "ch", "de", "is", "sg"]' \
        '[options]' 'base_port = 14000'
} >"$dir/topology.toml"
quorate deploy init "$dir/q" --topology "$dir/topology.toml" >/dev/null
quorate_up q 14000 $old nz
await quorate login --name bench
started=$SECONDS
quorate bench fill-keys --keys "$keys" --chats $((keys < 100000 ? 10 : 1000))
echo "Filled $keys keys in $((SECONDS - started)) s." >&2
quorate_up q 14000 ae

hash=$(quorate --json --deployment "$dir/q/ae" setup revise --replace sg=nz --out "$dir/new.charter" | jq -r .hash)
accept=(accept "$dir/new.charter" --hash "$hash")
sign() { quorate --json officer "${accept[@]}" --custodian "$1" --key "$dir/q/officers/$1/$2.key" | jq -r .signature; }
for name in $old nz; do
    quorate --deployment "$dir/q/$name" setup "${accept[@]}" --signature "$(sign "$name" anna)" --signature "$(sign "$name" bo)" >/dev/null
done
quorate --deployment "$dir/q/ae" setup "${accept[@]}" >/dev/null

sample=${SAMPLE:-3}
p99() { quorate --json bench reads --clients 4 --chats 4 --time "$sample" | jq .p99_ms; }
median_p99() { for _ in 1 2 3 4 5; do p99; done | sort -n | sed -n 3p; }
# hash_on_each_core PRIORITY: starts other work that has nothing to do with Quorate.
hash_on_each_core() { for core in $(seq "$(nproc)"); do spawn "hash-$core" chrt "--$1" 0 sha256sum /dev/zero; done; }
sync
idle=$(median_p99)
hash_on_each_core other
busy=$(median_p99)
stop hash
await quorate move start ${RATE:+--rate "$RATE"} --yes --no-wait
started=$EPOCHREALTIME
follow() {
    quorate --json move status --wait >"$dir/progress.json"
    jq -n "now - $started" >"$dir/seconds"
}
spawn move follow
# The readers take all the processor time that they can get, so they pause between two measurements.
while kill -0 "$(<"$dir/pids/move")" 2>/dev/null; do
    during=$(p99)
    [ ! -e "$dir/seconds" ] || break
    record moving echo "$during"
    record "beside sha256sum" echo "$busy"
    record "before the move" echo "$idle"
    sleep $((9 * sample))
done
moved=$(tail -1 "$dir/progress.json" | jq 'select(.state == "finished") | .moved')
((${moved:-0} >= keys)) || fail "Not all keys have moved. See $dir/progress.json."
record seconds jq ". * 1000000 / $moved" "$dir/seconds"

# The controls without a move. Then a slow move, as for a busy machine.
for _ in 1 2 3 4 5; do
    record idle p99
    for priority in other idle; do
        hash_on_each_core $priority
        record "beside $priority" p99
        stop hash
    done
    quorate custodian refresh --rate 20 --yes --no-wait >/dev/null
    record slow p99
    quorate move pause >/dev/null
done

table
compare "seconds for a million keys ($moved moved, ${NODES:-1} nodes a cluster)" seconds "" ≤ 600
compare "p99 of reads during a move, ms" moving "beside sha256sum" ≤ 1.5
compare "the same against an idle machine" moving "before the move"
compare "the same with --rate 20" slow idle
compare "control: no move, but sha256sum on each core" "beside other" idle
compare "control: the same at idle priority" "beside idle" idle
