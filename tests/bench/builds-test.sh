#!/usr/bin/env bash
# Checks with made-up rows that builds.sh fails when it should.
source "$(dirname "$0")/common.sh"
dir=$(mktemp -d)
trap 'rm -r "$dir"' EXIT
cd "$dir"
install /dev/stdin made-up.sh <<<$'#!/bin/sh\ncat "$QUORATE_BIN/table"'

# make_up BUILD RATE RIVAL_RATE [MS]
make_up() {
    install -D /dev/null "$1/quorate-node"
    printf '%s\t%s\n' rate "$2" rival "$3" ${4:+ms "$4"} >rows
    { table && compare rate rate rival ≥ 1 && compare ms ms "" ≤ 30 && compare "no target" rival ""; } >"$1/table"
}

# expect EXIT_CODE TEXT RATE RIVAL_RATE [MS]
expect() {
    local code=0
    make_up after "${@:3}"
    PATH=$dir:$PATH EXPORT=rows "$here/builds.sh" run before after 3 made-up >output 2>&1 || code=$?
    [[ $code = "$1" && $(<output) = *"$2"* ]] || fail "Expected exit code $1 and '$2', but got $code: $(<output)"
    rm -r run
}

make_up before 1000 500 10
expect 0 passed 700 500 14
expect 0 passed 2000 500 5
expect 0 passed 500 250 10 # The machine became slower.
expect 1 REGRESSION 600 500 10
expect 1 REGRESSION 1000 500 16
expect 1 "lacks the row: ms" 1000 500
