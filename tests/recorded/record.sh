#!/usr/bin/env bash
# Records this version's data directories, backup, evidence, peer messages and HTTP API in VERSION.tar.gz, then opens all recordings.
# Run it once for each release (RELEASING.md). The keys in a recording belong to a deployment that exists only there.
set -euo pipefail
cd "$(dirname "$0")/../.."
if grep -q '^version = ".*-dev' Cargo.toml; then
    echo "A development version has no fixed formats. Record only a release: see RELEASING.md." >&2
    exit 2
fi
cargo build --locked --profile nightly --workspace --bins
QUORATE_RECORD=1 cargo test --locked --profile nightly --workspace --test deployment lifecycle::recorded
