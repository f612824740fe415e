#!/usr/bin/env bash
# Compares deletions in Quorate with DELETE and VACUUM FULL in PostgreSQL, for docs/benchmarks.md.
#   deletions.sh DIR [ROUNDS [EPOCHS]]     DIR: new, on the disk to be measured; default 5 rounds in 100 epochs
# In a round, 16 clients delete one message in each epoch, or partition, of 4,096. Both keep three copies.
source "$(dirname "$0")/common.sh"
[ ! -e "${1:?usage: deletions.sh DIR [ROUNDS [EPOCHS]]}" ] || fail "$1 exists. Name a new directory."
begin "$1"
rounds=$(seq "${2:-5}") epochs=${3:-100} clients=16
# A message then has about 350 bytes, like one from a Telegram export.
text_bytes=320

# written_bytes PREFIX: what these processes, their children, and all that have ended wrote to disk.
written_bytes() {
    local file pid pids=$$
    for file in "$dir/pids/$1"*; do pids+=" $(<"$file") $(pgrep -P "$(<"$file")" || true)"; done
    for pid in $pids; do cat "/proc/$pid/io" 2>/dev/null || true; done |
        awk '/^write_bytes/ {sum += $2} END {printf "%.0f\n", sum}'
}

# Both write their tables later than their logs, and these writes have to count.
flush_q() { stop q; }
flush_pg() { for i in 0 1 2; do PGPORT=$((PGPORT + i)) sql <<<checkpoint; done; }

delete_q() { quorate_rate deletions --epochs "$epochs" --clients $clients --size $text_bytes; }

# Each client takes the next partition. The rate leaves out the time for connecting.
delete_pg() {
    sql <<<'alter sequence next_part restart'
    "$pgbin/pgbench" -n -c $clients -j 2 -t $(((epochs + clients - 1) / clients)) -f - 2>>"$dir/logs/bench" <<SQL |
select nextval('next_part') as part \gset
\if :part <= $epochs
delete from part:part where id = :part * 4096 + $1;
vacuum full part:part;
\endif
SQL
        awk -v epochs="$epochs" '/actually processed/ {done = $NF + 0} /^tps/ {print $3 * epochs / done}'
}

# measure_bytes q|pg SERIES: runs one more round.
measure_bytes() {
    local before
    before=$(written_bytes "$1")
    "delete_$1" 4095 >>"$dir/logs/bench"
    # The last custodian and the second standby may still be at work.
    sleep 2
    "flush_$1"
    record "$2" jq -n "($(written_bytes "$1") - $before) / $epochs / 1000"
}

# seconds_until_unreadable [--now]: for one deletion, as a user sees it.
seconds_until_unreadable() {
    local chat started
    chat=$("$bin/quorate" chat create one)
    for text in deleted kept; do "$bin/quorate" message send "$chat" $text >>"$dir/logs/bench"; done
    started=$EPOCHREALTIME
    "$bin/quorate" message delete "$chat" 1 --wait unreadable "$@" >>"$dir/logs/bench" 2>&1
    jq -n "now - $started"
}

quorate_up q 11000
"$bin/quorate" login --name bench >>"$dir/logs/bench"
# This mostly waits for the collection window, so it runs while both databases are filled.
record window seconds_until_unreadable &
waiting=$!
postgres_up
sql <<SQL
create sequence next_part;
create table message (id bigint primary key, iv bytea, body bytea) partition by range (id);
select format('create table part%s partition of message for values from (%s) to (%s)', n, n * 4096, (n + 1) * 4096)
    from generate_series(1, $epochs) n \gexec
insert into message
    select n, iv, encrypt_iv(format('{"type":"message","text":"%s"}', repeat('x', $text_bytes))::bytea,
        '0123456789abcdef0123456789abcdef', iv, 'aes')
    from (select n, gen_random_bytes(16) iv from generate_series(4096, ($epochs + 1) * 4096 - 1) n) rows;
vacuum analyze;
SQL
# The first run fills Quorate. It has no list of record keys to reuse, so it reads every record.
flush_pg
record "first deletions" delete_q
record "PostgreSQL, first" delete_pg 0
wait $waiting
flush_pg

for round in $rounds; do
    record PostgreSQL delete_pg "$round"
    # This keeps PostgreSQL's remaining work out of Quorate's turn.
    flush_pg
    record deletions delete_q
done
flush_q
measure_bytes pg "PostgreSQL, kB"
(($(sql <<<'select count(*) from message') == epochs * (4094 - round))) || fail "PostgreSQL did not delete all rows."
stop pg INT
quorate_up q 11000
measure_bytes q "deletions, kB"

quorate_up q 11000
for _ in $rounds; do
    record now seconds_until_unreadable --now
    "$bin/quorate" --json bench hiding --clients 4 --size $text_bytes --time 2 >"$dir/hiding.json"
    for case in edits hidden; do record $case jq "select(.case == \"$case\").p99_ms" "$dir/hiding.json"; done
done

table
compare "deletions a second, until unreadable" deletions PostgreSQL ≥ 2
compare "the same for the first deletion in each epoch" "first deletions" "PostgreSQL, first"
compare "kB written for a deletion, on all nodes" "deletions, kB" "PostgreSQL, kB" ≤ 0.2
compare "hiding a message, p99 in ms" hidden edits ≤ 1.5
compare "seconds until one deletion is unreadable" window "" ≤ 60
compare "the same with --now" now "" ≤ 10
