#!/usr/bin/env bash
# Runs benchmarks with two builds in turns. Fails if a ratio with a target is more than a third worse in the second.
#   builds.sh DIR BEFORE AFTER ROUNDS BENCHMARK...     DIR: new; BEFORE and AFTER: directories from tests/programs.sh
# A benchmark is "SCRIPT[:PART] ARGUMENTS", without the script's directory argument: "compare:home 1 2" or "sync 1".
source "$(dirname "$0")/common.sh"
(($# >= 5 && ${4:-0} > 0)) || fail "usage: builds.sh DIR BEFORE AFTER ROUNDS BENCHMARK..."
[ ! -e "$1" ] || fail "$1 exists. Name a new directory."
builds=("$2" "$3") bin=$3 rounds=$4 failed=
begin "$1"
choose_export

# take_turns SCRIPT[:PART] ARGUMENTS...: prints the rows of all tables, each behind the number of its build.
take_turns() {
    local script part round n run
    IFS=: read -r script part <<<"$1"
    for round in $(seq "$rounds"); do
        for n in $((1 - round % 2)) $((round % 2)); do
            run=$dir/$script-$part-$round-$n
            PATH=$here:$PATH PARTS=$part QUORATE_BIN=${builds[n]} "$script.sh" "$run" "${@:2}" | sed -n "s/^|/$n |/p" || return
            rm -rf "$run"
        done
    done
}

# judge: reads those rows, and prints their medians. The builds are compared within each round.
judge() {
    jq -nRr --argjson rounds "$rounds" "$statistics"'
        [inputs / " | " | select(.[2] | test("^[0-9]"))
            | {build: .[0], work: .[1], own: (.[2] | tonumber), ratio: (.[4] / " " | .[0] | tonumber), target: .[5][:1]}]
        | if . == [] then error("the benchmark printed no row") else group_by(.work)[] end
        | .[0] as {$work, $target} | group_by(.build)
        | if map(length) == [$rounds, $rounds] then . else error("a run lacks the row: \($work)") end
        # Tables round a very small ratio to 0.
        | (transpose | map(map([.ratio, 0.005] | max) | .[1] / .[0])) as $changes | ($changes | median) as $change
        | {"≥": ($change >= 2 / 3), "≤": ($change <= 3 / 2)}[$target] as $passed
        | "| \($work) | \(map("\(map(.own) | median | short) (\(map(.ratio) | median | short))") | join(" | ")) "
        + "| \($change | short) (\($changes | min | short) to \($changes | max | short)) "
        + "| \(if $passed == null then "" elif $passed then "passed" else "**REGRESSION**" end) |"'
}

printf '| %s |\n' 'work | before (ratio) | after (ratio) | ratio after / before (range) | check' '--- | --- | --- | --- | ---' >"$dir/table"
for benchmark in "${@:5}"; do
    read -ra words <<<"$benchmark"
    take_turns "${words[@]}" | tee -a "$dir/rows" | judge >>"$dir/table" || failed+=" ${words[0]}"
done
cat "$dir/table"
[ -z "$failed" ] || fail "These benchmarks failed:$failed. Their logs are in $dir."
! grep -q REGRESSION "$dir/table" || fail "$3 is worse than $2. The rows of all runs are in $dir/rows."
