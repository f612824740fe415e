#!/usr/bin/env bash
# Checks the last commit as a release. All seeds are fixed. Needs root on Debian, and a clone with its history.
#
#   tests/release.sh            all parts; at most two hours on two cores, once the programs are built
#   tests/release.sh PART...    only these. After a fix, repeat the parts that it can affect
#   tests/release.sh --table    print each part's last result, as a table that goes with the release
#
# A failed part does not stop the others. Results and output are kept in target/release-results.
#
#   packages      the Debian packages pass lintian, are installed outside the checkout, and store and read a chat
#   cargo         `cargo install` from a git URL gives programs that store and read a chat
#   upgrade       rolling upgrades from the previous release (or the commit $PREVIOUS), and downgrades, under faults
#   chaos         six short runs of the packaged node with common faults
#   simulation    twelve whole lives of a deployment pass and repeat exactly, and no fixed failure returns
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/parts.sh
source tests/parts.sh

part_packages() {
    use_package
    lintian --fail-on error,warning target/package/*.deb
    # The packaged `quorate` cannot create a local deployment.
    tests/release/isolated.sh target/nightly/quorate target/package/*.deb
}

part_cargo() {
    local source=$PWD root
    root=$(mktemp -d)
    # shellcheck disable=SC2064 # The variable is gone when the trap runs.
    trap "rm -r '$root'" EXIT
    # Outside the checkout, cargo does not read our .cargo/config.toml, just as for a user.
    env -C "$root" RUSTUP_TOOLCHAIN="$(rustup show active-toolchain | cut -d' ' -f1)" \
        cargo install --locked --git "file://$source" --rev "$(git rev-parse HEAD)" \
        --root "$root" --target-dir "$source/target/install" quorate quorate-node
    PATH=$root/bin:$PATH tests/release/isolated.sh "$root/bin/quorate"
}

part_upgrade() {
    local previous old=$PWD/target/previous
    # Unlike its tag, the commit of a release is in every full clone.
    previous=${PREVIOUS:-$(git log -1 --format=%H --extended-regexp --grep='^release: [0-9]+\.[0-9]+\.[0-9]+$' HEAD^)}
    git log -1 --format='The previous release is %h, "%s".' "${previous:?this clone has no earlier release; run git fetch --unshallow}"
    rm -rf "$old/source"
    mkdir -p "$old/source"
    git archive "$previous" | tar -xm -C "$old/source"
    env -C "$old/source" cargo build --locked --profile nightly --target-dir "$old" -p quorate -p quorate-node -p quorate-jepsen
    export QUORATE_BIN=$old/nightly QUORATE_NEXT_NODE=$PWD/target/nightly/quorate-node
    harness suite upgrade --seed 1
    # The previous harness contains the previous client library.
    "$old/nightly/quorate-jepsen" run --workload deletion --topology tiny --nemesis downgrade --time 120 --seed 1
}

part_chaos() { release_harness suite smoke --seed 1; }

part_simulation() {
    cargo test --locked --profile nightly -p quorate-simulation --test simulation -- --ignored --exact \
        whole_lives_repeat_exactly no_fixed_failure_returns | tee target/simulation.log
    # A renamed test would otherwise pass without running.
    grep -q '^test result: ok. 2 passed' target/simulation.log
}

run_parts tests/release.sh target/release-results "" "$@"
