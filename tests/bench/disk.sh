#!/usr/bin/env bash
# Compares the disk that a home's node and PostgreSQL need for a message, for docs/benchmarks.md.
#   disk.sh DIR EXPORT [COPIES]     DIR: new; EXPORT: a Telegram export of several chats, imported COPIES times (default 3)
# It counts allocated blocks. To let seven days pass, it restarts all nodes under libfaketime. That takes about ten minutes.
source "$(dirname "$0")/common.sh"
usage="usage: disk.sh DIR EXPORT [COPIES]"
[ ! -e "${1:?$usage}" ] || fail "$1 exists. Name a new directory."
export_file=$(realpath -e "${2:?$usage}") copies=${3:-3}
faketime=(/usr/lib/*/faketime/libfaketimeMT.so.1)
((${#faketime[@]})) || fail "libfaketime is missing: apt-get install faketime"
begin "$1"
messages=$(jq "[.chats.list[].messages | length] | add * $copies" "$export_file")

allocated_bytes() { du -scB1 "$@" | awk 'END {print $1}'; }
per_message() { jq -n "$("$@") / $messages"; }

# home_bytes PATTERN: the blocks of these files in the data directory, at the home's node that has the most.
home_bytes() {
    local data
    # shellcheck disable=SC2086 # The pattern has to expand.
    for data in "$dir"/q/ae/node-*/data; do allocated_bytes "$data"/$1; done | sort -n | tail -1
}

# Waits until the state stops shrinking. A leader sweeps every minute, and a node returns space every 30 s.
settle() {
    local before now
    now=$(home_bytes 'group-*')
    while before=$now && sleep 120 && now=$(home_bytes 'group-*') && ((now < before - before / 200)); do :; done
}

# measure_quorate SERIES
measure_quorate() {
    settle
    record "$1" per_message home_bytes 'group-*'
    record "log, $1" jq -n "$(home_bytes wal) / 1048576"
}

# postgres_bytes TABLE: the blocks of the table and its index, at the primary.
postgres_bytes() {
    local path files=()
    for path in $(sql <<<"select pg_relation_filepath(t::regclass) from unnest(array['$1', '$1_pkey']) t"); do
        files+=("$dir/pg0/$path" "$dir/pg0/$path"[._]*)
    done
    allocated_bytes "${files[@]}"
}

quorate_up q 11000
"$bin/quorate" login --name bench >>"$dir/logs/bench"
for copy in $(seq "$copies"); do
    "$bin/quorate" import telegram "$export_file" --copy "$copy" --quiet >>"$dir/logs/bench" 2>&1
done
measure_quorate new
stop q
# The home deletes nothing by its own clock alone, so the custodians' clocks move, too.
LD_PRELOAD=${faketime[0]} FAKETIME=+169h FAKETIME_DONT_FAKE_MONOTONIC=1 quorate_up q 11000
measure_quorate "after 7 days"
stop q

# PostgreSQL gets the same JSON in the same order. Its ids have 8 bytes, where a home's have 32.
postgres_up
sealed="iv, encrypt_iv(convert_to(content, 'UTF8'), '0123456789abcdef0123456789abcdef', iv, 'aes')"
{
    echo "create temporary table export (chat int, id bigint, content text, iv bytea default gen_random_bytes(16));"
    echo "copy export (chat, id, content) from stdin (format csv);"
    jq -r --argjson copies "$copies" '[range($copies) as $_copy | .chats.list[].messages]
        | to_entries[] | .key as $chat | .value | to_entries[] | [$chat, .key + 1, (.value | tojson)] | @csv' "$export_file"
    cat <<SQL
\\.
create table message (chat bigint, id bigint, account bigint, device bigint, sent timestamptz, iv bytea, body bytea, primary key (chat, id));
insert into message select chat, id, 1, 1, now(), $sealed from export;
create table bare (chat int, id bigint, iv bytea, body bytea, primary key (chat, id));
insert into bare select chat, id, $sealed from export;
vacuum message, bare;
checkpoint;
SQL
} | sql
[ "$(sql <<<'select count(*) from message')" = "$messages" ] || fail "PostgreSQL did not get all $messages messages."
record PostgreSQL per_message postgres_bytes message
record "PostgreSQL, bare" per_message postgres_bytes bare
record "PostgreSQL's log" jq -n "$(allocated_bytes "$dir/pg0/pg_wal") / 1048576"

table
compare "bytes for each of $messages messages, new" new PostgreSQL
compare "bytes for a message after 7 days" "after 7 days" PostgreSQL ≤ 1.3
compare "the same, against rows without author and time" "after 7 days" "PostgreSQL, bare"
compare "MiB of log, which does not grow with each message" "log, after 7 days" "PostgreSQL's log"
