#!/usr/bin/env bash
# Compares Quorate with PostgreSQL, etcd and OpenSSL, for docs/benchmarks.md.
#   compare.sh DIR [ROUNDS [SECONDS]]     DIR: new, on the disk to be measured; default 5 rounds of 3 seconds
# PARTS selects from: custodian home chats distance import memory sealing. Contenders take turns within each round.
# `chats` takes its messages from the Telegram export $EXPORT, or generates them. `distance` needs python3 and /dev/net/tun.
# Before: tests/programs.sh
source "$(dirname "$0")/common.sh"
[ ! -e "${1:?usage: compare.sh DIR [ROUNDS [SECONDS]]}" ] || fail "$1 exists. Name a new directory."
begin "$1"
rounds=$(seq "${2:-5}") seconds=${3:-3}
memory_keys=1000000 imported_chats=5000 clients=16 page=50 warm_up_s=1

sample_ticks() { while sleep 0.1; do printf '%s ' "$EPOCHREALTIME" && processor_ticks q; done >"$dir/ticks"; }

# record_quorate SERIES ARGUMENTS...: records the rate of `quorate bench`, and the nodes' processor time for an item as "SERIES µs".
# A rate also depends on the disk and the client, so two builds are better compared by that time.
record_quorate() {
    local rate
    spawn sampler sample_ticks
    rate=$(quorate_rate "${@:2}" --time "$seconds")
    stop sampler
    record "$1" echo "$rate"
    # The command prepares and warms up first, so only its last seconds count.
    record "$1 µs" awk -v seconds="$seconds" -v rate="$rate" -v ticks_per_s="$ticks_per_s" '
        NF == 2 { time[++last] = $1; ticks[last] = $2 }
        END {
            first = --last
            while (first > 1 && time[last] - time[first] < seconds - 0.4) first--
            print (ticks[last] - ticks[first]) / ticks_per_s / (time[last] - time[first]) / rate * 1e6
        }' "$dir/ticks"
}

part_custodian() {
    quorate_up q 11000 ch is
    etcd_up http 2379
    etcd_up https 2479
    for _ in $rounds; do
        record etcd etcd_rate 2379 64 "$seconds" 1000000000
        record "etcd with TLS" etcd_rate 2479 64 "$seconds" 1000000000 "$dir/tls.crt"
        for batch in 1 32; do
            for case in share-stores releases; do
                record_quorate "$case $batch" "$case" --clients 64 --batch "$batch"
            done
        done
    done
}

key="'0123456789abcdef0123456789abcdef'"
opened="convert_from(decrypt_iv(body, $key, iv, 'aes'), 'UTF8')"

# postgres_rate ROWS LINE...: rows per second of a pgbench script, without the warm-up.
postgres_rate() {
    printf '%s\n' "${@:2}" |
        "$pgbin/pgbench" -n -M prepared -c $clients -j "$(nproc)" -T $((warm_up_s + seconds)) -P $warm_up_s -f - 2>&1 |
        tee -a "$dir/logs/bench" | awk -v rows="$1" -v seconds="$seconds" '
            /^progress/ && !reports++ { early = $2 * $4 }
            /actually processed/ { print ($NF - early) * rows / seconds }'
}

# both_up CHATS HISTORY: starts both sides. Each chat gets the next HISTORY lines of $dir/contents as its messages.
both_up() {
    chats=$1 history=$2 contents=$(wc -l <"$dir/contents")
    load=(--contents "$dir/contents" --chats "$chats" --history "$history" --chats-file "$dir/q/chats.json")
    load+=(--clients "$clients" --page "$page")
    postgres_up 'shared_buffers = 512MB' 'max_wal_size = 4GB' 'plan_cache_mode = force_generic_plan'
    # JSON has neither of these control characters, so COPY takes each line as it is.
    sql <<SQL
create table content (n int generated always as identity (minvalue 0) primary key, json text);
\copy content (json) from '$dir/contents' (format csv, quote e'\x01', delimiter e'\x02')
create table message (chat int, id bigserial, iv bytea, body bytea, primary key (chat, id));
insert into message
    select i / $history, i % $history + 1, iv, encrypt_iv(convert_to(json, 'UTF8'), $key, iv, 'aes')
    from (select i, gen_random_bytes(16) iv from generate_series(0, $chats * $history - 1) i) new
    join content on n = i % $contents order by i;
alter sequence message_id_seq restart $((history + 1));
vacuum analyze;
SQL
    quorate_up q 11000
    "$bin/quorate" login --name bench >>"$dir/logs/bench"
    quorate_rate reads "${load[@]}" --time 1 >/dev/null
    sync
}

# The next three functions print PostgreSQL's rate. They choose chats and messages as `quorate bench` does.
postgres_writes() {
    local json="'$(head -1 "$dir/contents")'" from=
    # pgbench cannot send lines of a file, so the server looks them up if there are several.
    ((contents == 1)) || json=json from=", content where n = :n"
    postgres_rate 1 "\set chat :client_id + $clients * random(0, $chats / $clients - 1)" "\set n random(0, $contents - 1)" \
        "insert into message (chat, iv, body)
            select :chat, iv, encrypt_iv(convert_to($json, 'UTF8'), $key, iv, 'aes') from gen_random_bytes(16) iv $from"
}

postgres_reads() {
    postgres_rate 1 "\set chat random(0, $chats - 1)" "\set id random(1, $history)" \
        "select id, $opened from message where chat = :chat and id = :id"
}

postgres_pages() {
    postgres_rate $page "\set chat random(0, $chats - 1)" "\set id random(1, $history - $page + 1)" \
        "select id, $opened from message where chat = :chat and id >= :id order by id limit $page"
}

# take_turns SUFFIX CASE...: records the series "CASE SUFFIX" and "PostgreSQL CASE SUFFIX".
take_turns() {
    for _ in $rounds; do
        for case in "${@:2}"; do
            record "PostgreSQL $case$1" "postgres_$case"
            record_quorate "$case$1" "$case" "${load[@]}" --warm-up $warm_up_s
        done
    done
}

short_message() { jq -nc '{type: "message", text: ("x" * 47)}' >"$dir/contents"; }

part_home() {
    short_message
    both_up $clients 512
    take_turns "" writes reads pages
}

# The rounds must end within the ten minutes of a lease: one account's budget cannot fetch all these keys again.
part_chats() {
    choose_export
    jq -c '.chats.list[].messages[]' "$EXPORT" >"$dir/contents"
    both_up 10000 $page
    take_turns ", real" writes pages
}

# Runs the next part in a network namespace, because that changes the routes.
part_distance() {
    PARTS=delayed unshare --net "$here/compare.sh" "$dir/distance" "$(wc -l <<<"$rounds")" "$seconds" >/dev/null
    cat "$dir/distance/rows" >>"$dir/rows"
}

# Sends the packets between replicas through delay.py. Clients are not delayed.
part_delayed() {
    [ -z "$(ip link show up)" ] || fail "This part needs a new network namespace. Run the part 'distance'."
    ip link set lo up
    ip tuntap add delay mode tun
    ip link set delay up mtu 65535
    sysctl -qw net.ipv4.conf.{all,delay}.{route_localnet=1,accept_local=1,rp_filter=0}
    ip route add default dev delay src 127.0.0.1 table 7
    ip rule add pref 2 lookup local
    ip rule del pref 0
    # At real-time priority, busy processors do not lengthen the delay.
    spawn delay chrt --fifo 1 "$here/delay.py" delay 0.5
    short_message
    both_up $clients 512
    for end in to from; do ip rule add pref 1 iif lo $end $replication_host lookup 7; done
    sed -n 's/^peer = ".*:\([0-9]*\)".*/\1/p' "$dir"/q/ae/node-*/config.toml | sort -u | while read -r port; do
        for end in dport sport; do ip rule add pref 1 iif lo ipproto tcp $end "$port" lookup 7; done
    done
    take_turns ", 1 ms" writes
}

# import_rate DEPLOYMENT ACCOUNT: chats a second that a new account founds.
import_rate() {
    local -x QUORATE_DEPLOYMENT=$dir/$1
    "$bin/quorate" login --name "$2" >>"$dir/logs/bench"
    await is_quiet
    local started=$EPOCHREALTIME
    "$bin/quorate" --identity "$2" import telegram "$dir/export/result.json" >>"$dir/logs/bench" 2>&1
    jq -n "$imported_chats / (now - $started)"
}

part_import() {
    mkdir "$dir/export"
    jq -n --argjson chats $imported_chats '{chats: {list: [range($chats) |
        {name: "chat \(.)", type: "private_group", id: (. + 1), messages: [{id: 1, type: "message", text: "hello"}]}]}}' \
        >"$dir/export/result.json"
    quorate_up q 11000
    for n in 1 2 3 4; do import_rate q "earlier$n" >/dev/null; done
    # The machine's speed changes within minutes, so each later import is compared with one just before it.
    for round in $rounds; do
        quorate_up new 12000
        record "first import" import_rate new importer
        stop new KILL
        rm -r "$dir/new"
        record "later import" import_rate q "importer$round"
    done
}

part_memory() {
    etcd_up http 2379
    etcd_rate 2379 500 3600 $memory_keys >/dev/null
    record "largest etcd node" resident_mib etcd
    stop etcd KILL
    quorate_up q 11000 ch is
    local stored=0
    while ((stored < memory_keys)); do
        stored=$("$bin/quorate" --json bench share-stores --clients 64 --batch 32 --time 1 2>>"$dir/logs/bench" |
            jq "$stored + .operations * 32")
    done
    record memory resident_mib q-ch
}

# Measures the checkout that contains the programs' directory.
part_sealing() { env -C "$bin" cargo bench -q -p quorate-core --bench crypto -- --rows | tee -a "$dir/rows" >&2; }

for part in ${PARTS:-custodian home chats distance import memory sealing}; do
    "part_$part"
    stop pg INT
    stop "" KILL
    rm -rf "$dir"/{q,pg?,etcd-*}
done

table
against_postgres() { compare "$1" "$2" "PostgreSQL $2" "${@:3}"; }
against_postgres "durable message writes a second, 16 clients" writes ≥ 1.2
against_postgres "writes of real messages to 10,000 chats" "writes, real" ≥ 1.2
against_postgres "durable message writes a second, 1 ms between replicas" "writes, 1 ms"
against_postgres "messages a second in pages of 50" pages ≥ 1.2
against_postgres "real messages in pages of 10,000 chats" "pages, real" ≥ 1.2
against_postgres "single reads a second, 16 clients" reads ≥ 0.9
compare "share stores a second, 64 clients" "share-stores 1" "etcd with TLS" ≥ 2.5
compare "releases a second, 64 clients" "releases 1" "etcd with TLS" ≥ 2
compare "keys stored a second, 32 a request" "share-stores 32" etcd ≥ 7.4
compare "keys released a second, 32 a request" "releases 32" etcd ≥ 12.7
compare "MiB of the largest node at a million keys" memory "largest etcd node" ≤ 1
compare "chats founded a second by an import" "first import" "" ≥ 500
# Single imports differ by about a tenth.
compare "chats founded a second after four imports or more" "later import" "first import" ≥ 0.9
compare "GB sealed a second, 64 KiB" "seal 64 KiB" "OpenSSL 64 KiB" ≥ 0.9
compare "GB sealed a second, 1 KiB" "seal 1 KiB" "OpenSSL 1 KiB" ≥ 0.7
for series in writes "writes, real" reads pages "pages, real" {share-stores,releases}" "{1,32}; do
    compare "µs of the nodes' processors for an item: $series" "$series µs" ""
done
