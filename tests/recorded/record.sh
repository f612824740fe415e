#!/usr/bin/env bash
# Records this version's data directories, peer messages and HTTP API in VERSION.tar.gz, then opens all recordings.
# Run it once for each release (RELEASING.md). The keys in a recording belong to a deployment that exists only there.
set -euo pipefail
cd "$(dirname "$0")/../.."
cargo build --locked --workspace --bins
QUORATE_RECORD=1 cargo test --locked -p quorate-tests --test deployment lifecycle::recorded
