#!/usr/bin/env bash
# Measures sync, and compares the delivery of one message to many streams with nats-server, for docs/benchmarks.md.
#   sync.sh DIR [ROUNDS [STREAMS [CHATS [CHATS_OF_STREAM]]]]     DIR: new; default 3 rounds, 10,000, 1,000 and 200
# Needs nats-server, and a hard limit of 18,000 open files.
# Before: tests/programs.sh
source "$(dirname "$0")/common.sh"

[ ! -e "${1:?usage: sync.sh DIR [ROUNDS [STREAMS [CHATS [CHATS_OF_STREAM]]]]}" ] || fail "$1 exists. Name a new directory."
command -v nats-server >/dev/null || fail "nats-server is missing: apt-get install nats-server"
begin "$1"
rounds=${2:-3} streams=${3:-10000} chats=${4:-1000} of_stream=${5:-200} nats=127.0.0.1:14222
ulimit -n "$(ulimit -Hn)"

load() { "$bin/examples/sync_load" "$@"; }

# deliveries SERIES ARGUMENTS...: records the time, the rate and the memory of one run.
deliveries() {
    local result
    result=$(load "${@:2}")
    record "$1, ms" echo "${result% *}"
    record "$1" jq -n "$streams * 1000 / ${result% *}"
    record "$1, KiB" echo "${result#* }"
}

certificate
for round in $(seq "$rounds"); do
    # New processes have no free memory that would hide what the streams need.
    quorate_up "q$round" 11000
    nodes=("$dir/pids/q$round-ae-"*)
    deliveries Quorate quorate "$dir/q$round" "$streams" "$of_stream" "$(<"${nodes[0]}")"
    record sync load catch-up "$dir/q$round" "$chats"
    stop "" KILL
    spawn nats nats-server --addr "${nats%:*}" --port "${nats#*:}" --tls --tlscert "$dir/tls.crt" --tlskey "$dir/tls.key"
    await bash -c ": </dev/tcp/${nats/://}"
    deliveries nats-server nats $nats "$dir/tls.crt" "$streams" "$(<"$dir/pids/nats")"
    stop "" KILL
done

table
compare "a sync of $chats chats with 10 changes, p99, ms" sync "" ≤ 30
compare "one message to $streams streams, ms" "Quorate, ms" "" ≤ 1000
compare "deliveries a second to $streams streams" Quorate nats-server ≥ 0.5
compare "KiB for each of $streams idle streams with $of_stream chats" "Quorate, KiB" "" ≤ 40
compare "KiB for each of $streams idle streams, against one subject" "Quorate, KiB" "nats-server, KiB"
