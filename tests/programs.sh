#!/usr/bin/env bash
# Makes a directory for $QUORATE_BIN: links to one node program, and to the tools that test and measure it.
#   programs.sh                     builds the checkout in the working directory, and makes its target/programs
#                                   from the packaged node and the tools of the profile `nightly`
#   programs.sh DIR NODE [TOOLS]    only makes DIR, from the program NODE and the directory TOOLS (default: target/nightly)
set -euo pipefail
if [ $# -eq 0 ]; then
    .ci/package
    cargo build --locked --profile nightly -p quorate -p quorate-jepsen -p quorate-tests --bins --examples
    set -- target/programs target/package/quorate-node
fi
node=$(realpath -e "${2:?usage: programs.sh [DIR NODE [TOOLS]]}")
tools=$(realpath -e "${3:-target/nightly}")
mkdir -p "$1"
ln -sf "$node" "$1/quorate-node"
ln -sf -t "$1" "$tools"/{quorate,quorate-jepsen,examples}
