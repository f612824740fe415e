#!/usr/bin/env bash
# Measures how costs grow with the data, for docs/benchmarks.md.
#   scale.sh DIR [MESSAGES]     DIR is kept and can be used again; default 1000000, see `quorate bench --help`
# Draws DIR/growth.svg if gnuplot is installed. Before: tests/programs.sh
source "$(dirname "$0")/common.sh"
begin "${1:?usage: scale.sh DIR [MESSAGES]}"

rm -rf "$dir"/{small,empty}
quorate_up q 11000
quorate_up small 12000
"$bin/quorate" --json bench scale --messages "${2:-1000000}" --baseline "$dir/small" >"$dir/growth.json"
jq -r '.[-1].cases | to_entries[] | .key as $case | .value[] | "\($case)\t\(.ms)\nbaseline \($case)\t\(.baseline_ms)"' \
    "$dir/growth.json" >>"$dir/rows"
record "home memory" resident_mib q-ae
record "custodian memory" resident_mib q-ch
for name in small q-ae q-sg; do stop $name; done

stores=(share-stores --clients 64 --batch 32 --time 2)
for _ in 1 2 3 4 5; do
    quorate_up empty 13000 ch is
    record "empty store" quorate_rate "${stores[@]}" --deployment "$dir/empty"
    stop empty KILL
    rm -r "$dir/empty"
    record stores quorate_rate "${stores[@]}"

    stop q-ch KILL
    killed=$EPOCHREALTIME
    quorate_up q 11000 ch
    await quorate_rate share-stores --clients 1 --time 1
    record restart jq -n "now - $killed - 1"
done

table
cases=$(jq -r '.[0].cases | keys[]' "$dir/growth.json")
for case in $cases; do compare "\`$case\`, ms" "$case" "baseline $case" ≤ 1.3; done
compare "keys stored a second in the full store" stores "empty store" ≥ 0.9
compare "seconds from \`kill -9\` of all three nodes to a stored share" restart "" ≤ 10
compare "MiB of the largest home node" "home memory" ""
compare "MiB of the largest custodian node" "custodian memory" ""

command -v gnuplot >/dev/null || exit 0
jq -r '.[] | [.size.messages, .ratios[]] | @tsv' "$dir/growth.json" >"$dir/growth.tsv"
gnuplot <<PLOT
set terminal svg size 720,360 background "white"; set output "$dir/growth.svg"
set logscale x; set format x "10^{%L}"; set yrange [0:1.6<*]; set key outside noenhanced
set xlabel "messages in the long chat (chats: / 10, accounts: / 100, keys: * 10)"; set ylabel "latency / baseline"
cases = "${cases//$'\n'/ }"
plot for [i=1:words(cases)] "$dir/growth.tsv" using 1:i+1 with linespoints title word(cases, i), 1.3 dt 2 lc "black" title "target"
PLOT
