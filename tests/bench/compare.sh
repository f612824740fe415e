#!/usr/bin/env bash
# Compares Quorate with PostgreSQL, etcd and OpenSSL, and prints the first table of docs/benchmarks.md.
#   compare.sh DIR [ROUNDS [SECONDS]]     DIR: new, on the disk to be measured; default 5 rounds of 3 seconds
# PARTS selects from: custodian home import memory sealing. Contenders take turns within each round.
# Before: cargo build --release -p quorate -p quorate-node -p quorate-tests --bins --example etcd_load
source "$(dirname "$0")/common.sh"
[ ! -e "${1:?usage: compare.sh DIR [ROUNDS [SECONDS]]}" ] || fail "$1 exists. Name a new directory."
begin "$1"
rounds=$(seq "${2:-5}") seconds=${3:-3}
memory_keys=1000000 imported_chats=5000

part_custodian() {
    quorate_up q 11000 ch
    etcd_up http 2379
    etcd_up https 2479
    for _ in $rounds; do
        record etcd etcd_rate 2379 64 "$seconds" 1000000000
        record "etcd with TLS" etcd_rate 2479 64 "$seconds" 1000000000 "$dir/tls.crt"
        for batch in 1 32; do
            for case in share-stores releases; do
                record "$case $batch" quorate_rate "$case" --clients 64 --batch "$batch" --time "$seconds"
            done
        done
    done
}

# postgres_rate ROWS QUERY: rows per second. The query can use the random number :n.
postgres_rate() {
    printf '\\set n random(1, 8192)\n%s\n' "$2" |
        "$pgbin/pgbench" -n -M prepared -c 16 -j 2 -T "$seconds" -f - 2>>"$dir/logs/bench" |
        awk -v rows="$1" '/^tps/ {print $3 * rows}'
}

part_home() {
    local key="'0123456789abcdef0123456789abcdef'" text="repeat('x', 47)" load=(--size 47 --time "$seconds")
    local sealed="iv, encrypt_iv($text::bytea, $key, iv, 'aes')" opened="decrypt_iv(body, $key, iv, 'aes')"
    local one="from message where chat = :n % 16 and id = :n"
    quorate_up q 11000
    "$bin/quorate" login --name bench >>"$dir/logs/bench"
    postgres_up
    sql <<SQL
create table message (chat int, id bigserial, iv bytea, body bytea, pgp bytea, primary key (chat, id));
insert into message (chat, iv, body, pgp)
    select n % 16, $sealed, pgp_sym_encrypt($text, $key) from generate_series(1, 8192) n, gen_random_bytes(16) iv;
analyze;
SQL
    for _ in $rounds; do
        record "PostgreSQL inserts" postgres_rate 1 \
            "insert into message (chat, iv, body) select :client_id, $sealed from gen_random_bytes(16) iv"
        record writes quorate_rate writes "${load[@]}"
        PGSSLMODE=disable record "PostgreSQL with a password" postgres_rate 1 "select id, pgp_sym_decrypt(pgp, $key) $one"
        record reads quorate_rate reads "${load[@]}"
        record "PostgreSQL with a key" postgres_rate 1 "select id, $opened $one"
        record pages quorate_rate pages "${load[@]}"
        record "PostgreSQL pages" postgres_rate 50 \
            "select id, $opened from message where chat = :n % 16 and id > :n / 2 order by id limit 50"
    done
}

import_rate() {
    "$bin/quorate" login --name "$1" >>"$dir/logs/bench"
    local started=$EPOCHREALTIME
    "$bin/quorate" --identity "$1" import telegram "$dir/export/result.json" >>"$dir/logs/bench" 2>&1
    jq -n "$imported_chats / (now - $started)"
}

part_import() {
    mkdir "$dir/export"
    jq -n --argjson chats $imported_chats '{chats: {list: [range($chats) |
        {name: "chat \(.)", type: "private_group", id: (. + 1), messages: [{id: 1, type: "message", text: "hello"}]}]}}' \
        >"$dir/export/result.json"
    quorate_up q 11000
    for round in $rounds; do record import import_rate "importer$round"; done
}

part_memory() {
    etcd_up http 2379
    etcd_rate 2379 500 3600 $memory_keys >/dev/null
    record "largest etcd node" resident_mib etcd
    stop etcd KILL
    quorate_up q 11000 ch
    local stored=0
    while ((stored < memory_keys)); do
        stored=$("$bin/quorate" --json bench share-stores --clients 64 --batch 32 --time 1 2>>"$dir/logs/bench" |
            jq "$stored + .operations * 32")
    done
    record memory resident_mib q-
}

part_sealing() { (cd "$here" && cargo bench -q -p quorate-core --bench crypto -- --rows) | tee -a "$dir/rows" >&2; }

for part in ${PARTS:-custodian home import memory sealing}; do
    "part_$part"
    stop pg INT
    stop "" KILL
    rm -rf "$dir"/{q,pg?,etcd-*}
done

table
compare "durable message writes a second, 16 clients" writes "PostgreSQL inserts" ≥ 1
compare "single reads a second, 16 clients" reads "PostgreSQL with a password" ≥ 2
compare "single reads, against a key at hand" reads "PostgreSQL with a key"
compare "messages a second in pages of 50" pages "PostgreSQL pages"
for case in share-stores releases; do
    compare "${case/-/ } a second, 64 clients" "$case 1" etcd ≥ 1.5
    compare "${case/-/ }, against TLS" "$case 1" "etcd with TLS" ≥ 2
done
compare "keys stored a second, 32 a request" "share-stores 32" etcd ≥ 4
compare "keys released a second, 32 a request" "releases 32" etcd ≥ 10
compare "MiB of the largest node at a million keys" memory "largest etcd node" ≤ 1
compare "chats founded a second by an import" import "" ≥ 500
compare "GB sealed a second, 64 KiB" "seal 64 KiB" "OpenSSL 64 KiB" ≥ 0.9
compare "GB sealed a second, 1 KiB" "seal 1 KiB" "OpenSSL 1 KiB" ≥ 0.7
