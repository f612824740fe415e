#!/usr/bin/env bash
# Runs the long searches for faults. They find work, and gate no release. Needs root on Debian.
#
#   tests/nightly.sh            all parts
#   tests/nightly.sh PART...    only these; most take less than 45 minutes on two cores, after their build
#   tests/nightly.sh --table    print each part's last result, as a table
#
# A failed part does not stop the others. Each part appends its result to results.tsv, and keeps its output,
# in $NIGHTLY_DIR (default: target/nightly-results). A test that would be skipped fails.
#
#   deny          licences, sources and known vulnerabilities of the crates; needs the internet, or $ADVISORIES_OFFLINE
#   simulation    new seeds for 40 minutes, each the whole life of a deployment
#   seeds         whole lives must repeat exactly, and random ones must find every planted fault
#   readme        the two commands of the README, without optimisation and without real chats
#   exhaustive    all schedules of leader crashes, the search for hostile parties, and constant time for 36 secrets
#   attacks       the long tests of real processes
#   typescript    all tests of the TypeScript SDK and of the chat app
#   providers     logins at Debian's LemonLDAP::NG and Glewlwyd, with the packaged programs or those in $QUORATE_BIN
#   install       the Debian packages under systemd, the container image, the compose file, and the Helm chart on Kubernetes
#   demo          the demo on 10,000 generated messages, or on the first file in $QUORATE_TEST_EXPORT
#   openapi       generated clients and the Python example send a message; schemathesis attacks the API
#   proxies       a home and a sign-in service behind nginx and HAProxy, with the configurations of the guide
#   fuzz          every fuzz target, with a new seed
#   power-cuts    20 power cuts of a whole deployment, for each state store
#   planted       the chaos harness must find every planted fault
#   sweep         a crash at each durable step, under load
#   chaos         eighteen runs of the packaged node, of up to five minutes, with mixed faults
#   hosts         faults through ssh, against packaged nodes that run in network namespaces
#   speed         the main benchmarks, in turns with a fixed earlier commit (or $BASELINE); takes hours, and fails on a regression
#   web           the speed of the chat app in Chromium; fails if it misses a target
#   reproducible  a second release build, elsewhere and by another user, must give the same bytes
set -euo pipefail
cd "$(dirname "$0")/.."
source tests/parts.sh

results=${NIGHTLY_DIR:-target/nightly-results}

run_tests() {
    cargo build --locked --profile nightly --workspace --bins
    cargo test --locked --profile nightly -p quorate-tests --test "$@"
}

part_deny() {
    PATH=$PATH:/opt/cargo-deny/bin
    command -v cargo-deny >/dev/null || micromamba create -q -y -p /opt/cargo-deny -c conda-forge cargo-deny=0.19.0
    # Without a fetch, it uses the copy of github.com/rustsec/advisory-db in ~/.cargo/advisory-dbs.
    cargo deny --locked check ${ADVISORIES_OFFLINE:+--disable-fetch}
    for copy in "${CARGO_HOME:-$HOME/.cargo}"/advisory-dbs/*/; do git -C "$copy" log -1 --format='Advisories of %cs, commit %h.'; done
}
part_simulation() { cargo run --locked --profile nightly -p quorate-simulation -- --minutes 40 --out target/simulation; }
part_seeds() { cargo test --locked --profile nightly -p quorate-simulation -- --ignored --nocapture with_random_seeds whole_lives_repeat; }
part_readme() {
    unset QUORATE_TEST_EXPORT
    cargo run -- demo
    cargo test --workspace
}
part_exhaustive() {
    cargo test --locked -p quorate-home --lib -- --ignored
    cargo test --locked -p quorate --test telegram -- --ignored
    QUORATE_RANDOM_SECRETS=32 run_tests constant_time
    run_tests parties -- --ignored --nocapture with_more_statements
}
part_attacks() {
    # Tests with these words in their names measure time, so they run alone.
    local timed=(at_most_two_seconds no_request_takes_three_seconds a_private_group_of_200_000)
    run_tests deployment -- --ignored --skip lifecycle::install --skip archiving_a_million "${timed[@]/#/--skip=}"
    run_tests deployment -- --ignored --test-threads 1 "${timed[@]}"
}
part_typescript() {
    use_package
    npm ci
    npm run build
    cargo build --locked --profile nightly -p quorate -p quorate-node
    QUORATE_DEBUG_NODE=$PWD/target/nightly/quorate-node npm test
}
part_providers() {
    [ -n "${QUORATE_BIN:-}" ] || use_package
    install_tools sqlite3
    tests/web/providers/unpack.sh
    npm ci
    npm run test:providers --workspace tests/web
}
part_install() {
    install_packaging_tools
    [ -x /opt/docker-compose/bin/docker-compose ] || micromamba create -q -y -p /opt/docker-compose -c conda-forge docker-compose
    install_tools containerd containernetworking-plugins dnsmasq-base busybox-static
    [ -x /opt/kubernetes/bin/kubelet ] ||
        micromamba create -q -y -p /opt/kubernetes -c conda-forge kubernetes-{server,node,client}=1.34.3 kubernetes-helm=4.2.0 etcd=3.4.16
    cargo build --locked --profile nightly -p quorate --example manuals
    run_tests deployment -- --ignored --test-threads 1 lifecycle::install
}
part_demo() {
    local files=${QUORATE_TEST_EXPORT:-}
    if [ -z "$files" ]; then
        files=$results/generated.json
        cargo run --locked -p quorate-tests --example generate_export 10000 >"$files"
    fi
    cargo run --locked -- demo --import "${files%%:*}"
}
part_openapi() {
    cargo build --locked -p quorate
    tests/api/openapi.sh target/debug/quorate target/openapi
}
part_proxies() {
    cargo build --locked --profile nightly -p quorate -p quorate-node
    tests/proxies.sh target/nightly target/proxies
}
part_fuzz() { QUORATE_FUZZ_SEED=$SRANDOM run_tests fuzz; }
part_power-cuts() {
    use_package
    QUORATE_POWER_CUTS=20 run_tests cluster_power_cut
}
part_planted() { harness self-test; }
part_sweep() { harness suite sweep; }
part_chaos() { release_harness suite nightly; }
part_hosts() {
    use_package
    tests/chaos/hosts.sh valid
}
# Version 0.2.0-rc.1. Name a later commit only if it is not slower, or small losses would add up.
speed_baseline=b4a37633501971859f045e44fdbdf3abc9947aea
part_speed() (
    if ! command -v etcd >/dev/null || ! command -v nats-server >/dev/null || ! command -v jq >/dev/null || [ ! -x /usr/lib/postgresql/15/bin/postgres ]; then
        apt-get update -q
        DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends etcd-server nats-server postgresql-15 jq
    fi
    tests/bench/builds-test.sh
    cargo test --locked --profile nightly -p quorate-review --lib daily_cost -- --ignored --nocapture
    use_package
    # The baseline needs its own tools, because formats can differ.
    baseline=$(git rev-parse --verify "${BASELINE:-$speed_baseline}^{commit}")
    [ -d target/baseline ] || git clone -q --shared --no-checkout . target/baseline
    git -C target/baseline checkout -q --detach "$baseline"
    env -C target/baseline "$PWD/tests/programs.sh"
    data=$(mktemp -d -p /var/tmp)
    chmod 755 "$data"
    tests/bench/builds.sh "$data/runs" target/baseline/target/programs target/programs 3 \
        compare:{custodian,home,chats,distance,import,memory,sealing}" 2 2" "scale 100000" search:{chat,distances}" 1" "sync 1" "homes 100000"
    rm -r "$data"
)
part_web() {
    use_package
    npm ci
    npm run build
    npm run speed --workspace tests/web
}
part_reproducible() (
    if [[ $(commit) == *-modified ]]; then
        echo "The second build uses a clone. Commit or remove what 'git status' lists." >&2
        exit 1
    fi
    install_packaging_tools
    .ci/package
    other=$(mktemp -d -p /var/tmp)
    trap 'rm -r "$other"' EXIT
    git clone -q . "$other/second"
    # The crates and npm packages are copied, so that their paths differ without a download.
    mkdir "$other/cargo"
    for kept in "${CARGO_HOME:-$HOME/.cargo}"/{registry,config.toml}; do [ ! -e "$kept" ] || cp -r "$kept" "$other/cargo"; done
    cp -r "$(npm config get cache)" "$other/.npm"
    [ ! -e ~/.npmrc ] || cp ~/.npmrc "$other"
    # In a user namespace, the other user can still read root's toolchain.
    unshare --user --map-user=65534 --map-group=65534 \
        env RUSTUP_HOME="${RUSTUP_HOME:-$HOME/.rustup}" HOME="$other" CARGO_HOME="$other/cargo" USER=nobody LOGNAME=nobody TZ=Asia/Tokyo \
        "$other/second/.ci/package"
    diff target/package/MANIFEST "$other/second/target/package/MANIFEST"
)

run_parts tests/nightly.sh "$results" "podman runc catatonit" "$@"
