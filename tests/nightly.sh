#!/usr/bin/env bash
# Runs the suites that are too slow for every change. Needs root on Debian.
#
#   tests/nightly.sh            all parts
#   tests/nightly.sh PART...    only these; most take less than 45 minutes on two cores, after their build
#
#   simulation    new seeds for 40 minutes, each the whole life of a deployment
#   seeds         whole lives must repeat exactly, and random ones must find every planted fault
#   exhaustive    all schedules of leader crashes, and constant time for 36 secrets
#   attacks       the long tests of real processes
#   install       the Debian packages under systemd, the container image and the compose file
#   demo          the demo on real chats, from ../shared/data
#   openapi       generated clients and the Python example send a message; schemathesis attacks the API
#   fuzz          every fuzz target, with a new seed
#   power-cuts    20 power cuts of a whole deployment, for each state store
#   planted       the chaos harness must find every planted fault
#   sweep         a crash at each durable step, under load
#   smoke         six short runs with common faults
#   chaos         sixteen runs of up to five minutes with mixed faults
#   hosts         faults through ssh, against a running deployment in network namespaces
#   upgrade       rolling upgrades from the previous release (or $PREVIOUS), and downgrades, under faults
#   speed         a short comparison with rivals, and a tenth of the growth and homes tests; fails on a regression
#   web           the speed of the chat app in Chromium; fails if it misses a target
#   package       the release programs and their packages
#   reproducible  a second release build, elsewhere and by another user, must give the same bytes
set -euo pipefail
cd "$(dirname "$0")/.."
source .ci/common.sh

run_tests() {
    cargo build --locked --workspace --bins
    cargo test --locked -p quorate-tests --test "$@"
}
harness() {
    cargo build --locked --profile nightly -p quorate -p quorate-node -p quorate-jepsen
    target/nightly/quorate-jepsen "$@" --jobs "${JOBS:-$(nproc)}"
}

part_simulation() { cargo run --locked --profile nightly -p quorate-simulation -- --minutes 40 --out target/simulation; }
part_seeds() { cargo test --locked --profile nightly -p quorate-simulation -- --ignored; }
part_exhaustive() {
    cargo test --locked -p quorate-home --lib -- --ignored
    cargo test --locked -p quorate --test telegram -- --ignored
    QUORATE_RANDOM_SECRETS=32 run_tests constant_time
}
part_attacks() { run_tests deployment -- --ignored --skip lifecycle::install --skip archiving_a_million; }
part_install() {
    install_packaging_tools
    [ -x /opt/docker-compose/bin/docker-compose ] || micromamba create -q -y -p /opt/docker-compose -c conda-forge docker-compose
    cargo build --locked -p quorate --example manuals
    run_tests deployment -- --ignored lifecycle::install
}
part_demo() { cargo run --locked -- demo --import ../shared/data/ubuntu-irc/small.json; }
part_openapi() {
    cargo build --locked -p quorate
    tests/api/openapi.sh target/debug/quorate target/openapi
}
part_fuzz() { QUORATE_FUZZ_SEED=$SRANDOM run_tests fuzz; }
part_power-cuts() { QUORATE_POWER_CUTS=20 run_tests cluster_power_cut; }
part_planted() { harness self-test; }
part_sweep() { harness suite sweep; }
part_smoke() { harness suite smoke; }
part_chaos() { harness suite nightly; }
part_hosts() {
    cargo build --locked --workspace --bins
    QUORATE_BIN=target/debug tests/chaos/hosts.sh valid
}
part_upgrade() (
    # Unlike its tag, the commit of a release is in every full clone.
    # No version reads the formats of the preview 0.1.0.
    previous=${PREVIOUS:-$(git log --format='%H %s' HEAD^ | awk '!n && $2 == "release:" && $3 ~ /^[0-9]/ && $3 != "0.1.0" { print $1; n++ }')}
    if [ -z "$previous" ]; then
        echo "There is no earlier release with fixed formats, so this build is upgraded to a simulated next version."
        harness suite upgrade
        return
    fi
    old=$PWD/target/previous
    rm -rf "$old/source"
    mkdir -p "$old/source"
    git archive "$previous" | tar -xm -C "$old/source"
    env -C "$old/source" cargo build --locked --profile nightly --target-dir "$old" -p quorate -p quorate-node -p quorate-jepsen
    export QUORATE_BIN=$old/nightly QUORATE_NEXT_NODE=$PWD/target/nightly/quorate-node
    harness suite upgrade
    # The previous harness contains the previous client library.
    "$old/nightly/quorate-jepsen" run --workload deletion --topology tiny --nemesis downgrade --time 120
)
part_speed() (
    if ! command -v etcd >/dev/null || ! command -v nats-server >/dev/null || ! command -v jq >/dev/null || [ ! -x /usr/lib/postgresql/15/bin/postgres ]; then
        apt-get update -q
        DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends etcd-server nats-server postgresql-15 jq
    fi
    cargo build --locked --release -p quorate -p quorate-node -p quorate-jepsen -p quorate-tests --bins --example etcd_load --example sync_load
    source tests/bench/common.sh
    data=$(mktemp -d -p /var/tmp)
    chmod 755 "$data"
    { tests/bench/compare.sh "$data/compare" 3 2 && tests/bench/scale.sh "$data/scale" 100000; } | mark_regressions
    tests/bench/search.sh "$data/search" 3 | mark_regressions
    tests/bench/sync.sh "$data/sync" 1 | mark_regressions
    tests/bench/homes.sh "$data/homes" 100000 | mark_regressions
    rm -r "$data"
)
part_web() {
    cargo build --locked --release -p quorate -p quorate-node
    npm ci
    npm run build
    QUORATE_BIN=target/release npm run speed --workspace tests/web
}
part_package() {
    install_packaging_tools
    .ci/package
    lintian --fail-on error,warning target/package/*.deb
}
part_reproducible() (
    install_packaging_tools
    .ci/package
    other=$(mktemp -d -p /var/tmp)
    trap 'rm -r "$other"' EXIT
    git clone -q . "$other/second"
    # The crates and npm packages are copied, so that their paths differ without a download.
    mkdir "$other/cargo"
    for kept in "${CARGO_HOME:-$HOME/.cargo}"/{registry,config.toml}; do [ ! -e "$kept" ] || cp -r "$kept" "$other/cargo"; done
    cp -r "$(npm config get cache)" "$other/.npm"
    # In a user namespace, the other user can still read root's toolchain.
    unshare --user --map-user=65534 --map-group=65534 \
        env RUSTUP_HOME="${RUSTUP_HOME:-$HOME/.rustup}" HOME="$other" CARGO_HOME="$other/cargo" USER=nobody LOGNAME=nobody TZ=Asia/Tokyo \
        "$other/second/.ci/package"
    diff target/package/MANIFEST "$other/second/target/package/MANIFEST"
)

[ $# -gt 0 ] || set -- simulation seeds exhaustive attacks install demo openapi fuzz power-cuts planted sweep smoke chaos hosts upgrade speed web package reproducible
for part in "$@"; do
    if ! declare -F "part_$part" >/dev/null; then
        sed -n '2,/^set /s/^# \?//p' tests/nightly.sh
        [ "$part" != --help ] || exit 0
        echo "There is no part '$part'. Choose from the list above." >&2
        exit 2
    fi
done

trap summary EXIT
phase "tools" install_tools podman runc catatonit
for part in "$@"; do phase "$part" "part_$part"; done
