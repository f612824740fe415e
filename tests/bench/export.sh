#!/usr/bin/env bash
# Measures the export of an account with many chats, under a budget that officers allow for it.
#   export.sh DIR [CHATS]     DIR must be new; default 5000 chats
# Before: tests/programs.sh
source "$(dirname "$0")/common.sh"
begin "${1:?usage: export.sh DIR [CHATS]}"

quorate_up q 11000
await "$bin/quorate" login --name bench
quorate_rate writes --chats "${2:-5000}" --total 256 >/dev/null
# The home must not have the keys leased.
stop q-ae
quorate_up q 11000 ae

estimate() { "$bin/quorate" --json account export --estimate; }
is_allowed() { estimate | jq -e '.wait_s == 0'; }
await estimate
estimate >"$dir/estimate.json"
record waiting jq '.wait_s' "$dir/estimate.json"
record predicted jq '.transfer_s' "$dir/estimate.json"
jq -r '.ask_officers[]' "$dir/estimate.json" | while read -ra command; do
    "$bin/quorate" "${command[@]:1}" >>"$dir/logs/bench"
done
await is_allowed
began=$EPOCHREALTIME
"$bin/quorate" account export "$dir/export" >>"$dir/logs/bench" 2>&1
record export jq -n "now - $began"

table
compare "seconds that the export would wait for the ordinary budget" waiting ""
compare "seconds to export ${2:-5000} chats with a budget for it" export ""
compare "seconds that the estimate predicted for that" predicted export
