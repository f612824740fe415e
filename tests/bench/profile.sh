#!/usr/bin/env bash
# Shows where the processors' time goes under the loads of compare.sh, for docs/benchmarks.md.
#   profile.sh DIR [SECONDS]     DIR: new; default 5 seconds for each load
# Needs perf. Takes messages from the Telegram export $EXPORT, or generates them.
# Before: tests/programs.sh
source "$(dirname "$0")/common.sh"
[ ! -e "${1:?usage: profile.sh DIR [SECONDS]}" ] || fail "$1 exists. Name a new directory."
command -v perf >/dev/null || fail "perf is missing: apt-get install linux-perf"
symbols=$(realpath -m "$bin/quorate-node")
[ ! -e "$symbols.debug" ] || symbols+=.debug
nm "$symbols" 2>/dev/null | grep -c quorate_ >/dev/null || fail "$symbols has no symbols. Run tests/programs.sh."
begin "$1"
seconds=${2:-5} samples_per_s=997
choose_export

# profile WORK ARGUMENTS...: runs `quorate`, and prints a row with the percentages of its last seconds.
profile() {
    perf record -q --all-cpus -e cpu-clock -F $samples_per_s -o "$dir/perf.data" -- "$bin/quorate" "${@:2}" >>"$dir/logs/bench" 2>&1
    perf script -i "$dir/perf.data" -F pid,time,ip,sym,dso >"$dir/samples: $1" 2>>"$dir/logs/bench"
    awk -v work="$1" -v seconds="$seconds" -v total=$((seconds * samples_per_s * $(nproc))) '
        # A sample has a pid, a time, an address, a function and its file.
        function kind() {
            if ($1 == 0) return /softirq|net_rx|blk_|virtblk/ ? "other" : "idle"
            if (!($1 in is_node)) return $1 in is_client ? "client" : "other"
            if (/\[kernel/) return "kernel"
            if (/ _?mi_|mimalloc|__rust_(re|de)?alloc|libc\.so/) return "memory"
            if (/aws_lc|aes|ghash|chacha|poly1305|poly_hash|blake3|sha2|sha3|sha512|keccak|25519|ml_kem|hkdf|hmac/) return "cryptography"
            if (/redb::|btree::/) return "store"
            if (/serde|itoa|::codec::/ && !/h2::/) return "encoding"
            if (/openraft/) return "raft"
            if (/hyper|h2::|http::|httparse|axum|tower|rustls|matchit/) return "HTTP"
            if (/quorate_/) return "Quorate"
            return /tokio|futures|mio::|parking_lot/ ? "runtime" : "other"
        }
        # The first pass finds the nodes, the client, and the time when the client ended.
        NR == FNR && /\/quorate-node\)$/ { is_node[$1] }
        NR == FNR && /\/quorate\)$/ { is_client[$1]; end = $2 + 0 }
        NR == FNR { next }
        $2 + 0 > end - seconds && $2 + 0 <= end && kind() != "idle" { count[kind()]++; busy++ }
        END {
            printf "| %s |", work
            n = split("client kernel HTTP runtime memory cryptography encoding raft store Quorate other", kinds)
            for (i = 1; i <= n; i++) printf " %.0f |", 100 * count[kinds[i]] / total
            printf " %.0f |\n", 100 - 100 * busy / total
        }
    ' "$dir/samples: $1"{,}
}

# start_over [CLUSTER...]: starts a new deployment.
start_over() {
    stop "" KILL
    rm -rf "$dir/q"
    quorate_up q 11000 "$@"
    await is_quiet
}

# profile_home SUFFIX CHATS HISTORY CASE...: the chats get the lines of $dir/contents as their messages.
profile_home() {
    local load=(--contents "$dir/contents" --chats "$2" --history "$3" --chats-file "$dir/q/chats.json" --clients 16 --page 50) case
    start_over
    "$bin/quorate" login --name bench >>"$dir/logs/bench"
    quorate_rate reads "${load[@]}" --time 1 >/dev/null
    for case in "${@:4}"; do profile "$case$1" bench "$case" "${load[@]}" --warm-up 1 --time "$seconds"; done
}

printf '| %s |\n' 'work | client | kernel | HTTP, TLS | runtime | memory | cryptography | encoding | raft | store | Quorate | other | idle' \
    '--- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | ---'
jq -nc '{type: "message", text: ("x" * 47)}' >"$dir/contents"
profile_home "" 16 512 writes reads pages
jq -c '.chats.list[].messages[]' "$EXPORT" >"$dir/contents"
profile_home ", 10,000 real chats" 10000 50 writes pages

start_over ch is
for batch in 1 32; do
    profile "releases, $batch a request" bench releases --clients 64 --batch $batch --time $((seconds + 1))
done

start_over
jq -n '{chats: {list: [range(5000) | {name: "chat \(.)", type: "private_group", id: (. + 1),
    messages: [{id: 1, type: "message", text: "hello"}]}]}}' >"$dir/result.json"
"$bin/quorate" login --name importer >>"$dir/logs/bench"
profile "import of 5,000 chats" import telegram "$dir/result.json"
