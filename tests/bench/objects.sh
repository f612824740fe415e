#!/usr/bin/env bash
# Compares large-object throughput with Garage on this machine, for docs/benchmarks.md.
#   objects.sh DIR [ROUNDS [SECONDS]]     DIR: new, on the disk to be measured; default 5 rounds of 5 seconds
# One client, 64 MiB objects. Both systems have three nodes and sync every write. Their runs alternate.
# Before: tests/programs.sh; cargo install garage --locked (or GARAGE=PROGRAM)
# Needs jq and curl 7.87 or newer.
source "$(dirname "$0")/common.sh"
[ ! -e "${1:?usage: objects.sh DIR [ROUNDS [SECONDS]]}" ] || fail "$1 exists. Name a new directory."
begin "$1"
rounds=${2:-5} seconds=${3:-5} garage=${GARAGE:-garage}
mkdir "$dir/g"
export RUST_LOG=${RUST_LOG:-warn}

# Garage: three nodes, replication factor 3.
secret=$(head -c 32 /dev/urandom | od -An -tx1 | tr -d ' \n')
g() { "$garage" -c "$dir/g/1.toml" "$@"; }
for i in 1 2 3; do
  cat >"$dir/g/$i.toml" <<TOML
metadata_dir = "$dir/g/meta$i"
data_dir = "$dir/g/data$i"
db_engine = "lmdb"
replication_factor = 3
metadata_fsync = true
data_fsync = true
compression_level = "none"
rpc_bind_addr = "127.0.0.1:391$i"
rpc_public_addr = "127.0.0.1:391$i"
rpc_secret = "$secret"
[s3_api]
s3_region = "garage"
api_bind_addr = "127.0.0.1:392$i"
[admin]
api_bind_addr = "127.0.0.1:393$i"
TOML
  spawn "garage-$i" "$garage" -c "$dir/g/$i.toml" server
done
sleep 3
for i in 2 3; do g node connect "$("$garage" -c "$dir/g/$i.toml" node id -q)"; done >>"$dir/g/init.log" 2>&1
sleep 1
for i in 1 2 3; do
  id=$("$garage" -c "$dir/g/$i.toml" node id -q); g layout assign -z "z$i" -c 50G "${id%%@*}"
done >>"$dir/g/init.log" 2>&1
{ g layout apply --version 1; g bucket create bench; } >>"$dir/g/init.log" 2>&1
key=$(g key create bench); g bucket allow --read --write bench --key bench >>"$dir/g/init.log" 2>&1
user=$(sed -n 's/^Key ID: *//p' <<<"$key"):$(sed -n 's/^Secret key: *//p' <<<"$key")
s3() { # s3 METHOD-ARGUMENTS... NAME: seconds it took
  curl -sf -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' --aws-sigv4 aws:amz:garage:s3 --user "$user" -w '%{time_total}' "${@:1:$#-1}" "http://127.0.0.1:3921/bench/${!#}"
}

quorate_up q 11000
"$bin/quorate" login --name bench >>"$dir/q.log"

bytes=$((64 << 20)); head -c $bytes /dev/urandom >"$dir/object"
median() { sort -n | awk '{v[NR] = $1} END {print v[int((NR + 1) / 2)]}'; }
rate() { awk -v b=$bytes '{printf "%.1f\n", b / $1 / 1e6}'; }
for round in $(seq "$rounds"); do
  end=$((SECONDS + seconds)); n=0; : >"$dir/puts"
  while [ $SECONDS -lt $end ]; do s3 -T "$dir/object" "$round-$n" >>"$dir/puts"; echo >>"$dir/puts"; n=$((n + 1)); done
  end=$((SECONDS + seconds)); : >"$dir/gets"
  while [ $SECONDS -lt $end ]; do s3 -o /dev/null "$round-$((RANDOM % n))" >>"$dir/gets"; echo >>"$dir/gets"; done
  own=$("$bin/quorate" --json bench objects --clients 1 --object-size $bytes --time "$seconds" 2>>"$dir/bench.log" | jq -s -r 'map(67.108864e3 / .p50_ms * 10 | round / 10) | @tsv')
  printf '%s\t%s\t%s\t%s\n' "$(median <"$dir/puts" | rate)" "$(median <"$dir/gets" | rate)" $own
done | tee "$dir/rows" | awk -F'\t' -v OFS='\t' 'BEGIN {print "MB/s: garage write", "garage read", "quorate write", "quorate read"} {print; fflush()}'
column() { cut -f"$1" "$dir/rows" | median; }
awk -v a="$(column 1)" -v b="$(column 2)" -v c="$(column 3)" -v d="$(column 4)" \
  'BEGIN {printf "medians: write %s to %s, %.2f x; read %s to %s, %.2f x\n", c, a, c / a, d, b, d / b}'
