#!/usr/bin/env bash
# Compares three homes with one, and measures the others while one home is down.
#   homes.sh DIR [MESSAGES]     MESSAGES for each home; default 1000000
# Every cluster has one node. Two deployments take turns to get a tenth of their messages, $BATCH in a request
# (default 16). Then $ROUNDS rounds (default 3) of $TIME seconds (default 3) measure the loss of a home.
# Before: tests/programs.sh
source "$(dirname "$0")/common.sh"
begin "${1:?usage: homes.sh DIR [MESSAGES]}"
turns=10 messages=$((${2:-1000000} / 10))

# at HOME ARGUMENTS...: runs `quorate` as that home's user.
at() { "$bin/quorate" --json --home "$1" --identity "user-$1" "${@:2}" 2>>"$dir/logs/bench"; }

# up NAME PORT HOME...: starts a new deployment, with an account and a chat at each home.
up() {
    local home homes=${*:3}
    export QUORATE_DEPLOYMENT=$dir/$1
    rm -rf "$QUORATE_DEPLOYMENT"
    NODES=1 topology "$2" >"$dir/topology.toml"
    "$bin/quorate" deploy init "$dir/$1" --topology "$dir/topology.toml" --homes "${homes// /,}" >>"$dir/logs/bench"
    quorate_up "$1" "$2" ch is sg "${@:3}"
    for home in $homes; do
        await "$bin/quorate" --home "$home" status
        "$bin/quorate" --home "$home" login --name "user-$home" >>"$dir/logs/bench"
        at "$home" chat create "old chat" | jq -r .id >"$dir/chat-$home"
        at "$home" message send "$(<"$dir/chat-$home")" "written first" >>"$dir/logs/bench"
    done
}

# fill NAME HOME...: writes to all these homes at once, and prints the microseconds of processor time for each message.
fill() {
    local before home pids=() pid written QUORATE_DEPLOYMENT=$dir/$1
    before=$(processor_ticks "$1")
    for home in "${@:2}"; do
        at "$home" bench writes --total "$messages" --batch "${BATCH:-16}" --time 86400 >"$dir/fill-$1-$home.json" &
        pids+=($!)
    done
    for pid in "${pids[@]}"; do wait "$pid"; done
    for home in "${@:2}"; do
        written=$(jq '.items_per_second * .seconds | round' "$dir/fill-$1-$home.json")
        ((written == messages)) || fail "Home $home acknowledged $written of $messages messages."
    done
    jq -n "($(processor_ticks "$1") - $before) / $ticks_per_s * 1e6 / ($messages * ($# - 1))"
}

# rate HOME KIND: items a second. It fails if any operation does.
rate() { at "$1" bench "$2" --chats 4 --time "${TIME:-3}" | jq .items_per_second; }

# measure STATE: reads and writes the old chat of each home that stays, then records its rates.
measure() {
    local home kind
    for home in ae us; do
        at "$home" message get "$(<"$dir/chat-$home")" 1 | grep -F "written first" >/dev/null
        at "$home" message send "$(<"$dir/chat-$home")" "written $1" >>"$dir/logs/bench"
        for kind in writes reads; do record "$kind at $home, $1" rate "$home" $kind; done
    done
}

up one 11000 ae
up three 12000 ae us in
# The speed of a machine drifts by more than the target allows, so only neighbouring turns are compared.
for _ in $(seq $turns); do
    record "one home" fill one ae
    record "three homes" fill three ae us in
done
stop one

for _ in $(seq "${ROUNDS:-3}"); do
    measure before
    stop three-in KILL
    ! "$bin/quorate" --home in status >/dev/null 2>&1 || fail "The home that was killed still answers."
    measure after
    quorate_up three 12000 in
done

table
compare "µs of processor time for a message, three homes" "three homes" "one home" ≤ 1.2
for home in ae us; do
    for kind in writes reads; do
        compare "$kind a second at \`$home\` while \`in\` is killed" "$kind at $home, after" "$kind at $home, before" ≥ 0.8
    done
done
