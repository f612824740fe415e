#!/usr/bin/env bash
# Tests `quorate-jepsen run --attach --inventory` against hosts that are network namespaces with sshd.
# Needs root. QUORATE_BIN names the directory with the programs.
#
#   hosts.sh undo     no fault begins without consent, and none outlasts the harness
#   hosts.sh valid    a run with every kind of fault is valid, and a node that ends by itself is found
set -euo pipefail
export PATH="$PATH:/usr/sbin:/sbin"
if [ $$ -ne 1 ]; then
    # Everything ends with the first process of these namespaces.
    exec unshare --net --mount --pid --fork --kill-child --mount-proc bash "$0" "$@"
fi
bin=$(realpath "${QUORATE_BIN:?name the directory with the programs}")
export QUORATE_BIN=$bin
# The machine's proxy is out of reach in this network.
export no_proxy='*'
lab=$(mktemp -d)
cd "$lab"
trap '[ $? -eq 0 ] || tail -n 15 ./*.log said >&2; kill -KILL -1 2>/dev/null || true; wait; rm -rf "$lab"' EXIT

# Each is CLUSTER-ID:ADDRESS. The custodian nz is a spare.
nodes=(ae-1:10.78.1.1 ae-2:10.78.1.2 ae-3:10.78.1.3 ch-1:10.78.2.1 is-1:10.78.3.1 sg-1:10.78.4.1 nz-1:10.78.5.1)
names=("${nodes[@]%:*}")
quorate() { "$bin/quorate" --deployment "$lab/deployment" "$@"; }
fail() { echo "FAILED: $*" >&2; exit 1; }

await() {
    local until=$((SECONDS + 180))
    until "$@"; do
        [ $SECONDS -lt $until ] || fail "waited in vain for: $*"
        sleep 0.2
    done
}

create_hosts() {
    mount -t tmpfs tmpfs /run
    mkdir /run/sshd
    # sshd refuses a locked account even with a key.
    echo 'root:*:1::::::' >shadow
    mount --bind shadow /etc/shadow
    ssh-keygen -q -t ed25519 -N '' -f host.key
    ssh-keygen -q -t ed25519 -N '' -f tester.key
    printf '%s\n' "HostKey $lab/host.key" "AuthorizedKeysFile $lab/tester.key.pub" "StrictModes no" "PidFile none" >sshd_config
    # Root's own start-up files could hang, for example at a lock that a killed shell has left.
    echo "SetEnv HOME=$lab" >>sshd_config
    printf '%s\n' "User root" "IdentityFile $lab/tester.key" "UserKnownHostsFile $lab/known_hosts" >ssh_config
    echo "* $(cat host.key.pub)" >known_hosts
    ip link set lo up
    ip link add lab up type bridge
    ip address add 10.78.0.1/16 dev lab
    for node in "${nodes[@]}"; do
        local name=${node%:*}
        ip netns add "$name"
        ip link add "$name" up master lab type veth peer name eth0 netns "$name"
        printf '%s\n' "link set lo up" "address add ${node#*:}/16 dev eth0" "link set eth0 up" | ip -n "$name" -batch -
        ip netns exec "$name" "$(command -v sshd)" -f "$lab/sshd_config" -E "$lab/sshd.log"
    done
}

config_of() { echo "$lab/deployment/${1%-*}/node-${1#*-}/config.toml"; }
listens() { sed -n "s/^$2 = \"\(.*\)\"/\1/p" "$(config_of "$1")" | head -n 1; }
start_command() { echo "$bin/quorate-node --config $(config_of "$1") >>$lab/$1.log 2>&1 & echo \$! >$lab/$1.pid"; }
is_ready() { ip netns exec "$1" curl -sf -m 5 -o /dev/null --noproxy '*' http://127.0.0.1:7000/readyz; }
await_ready() { for name in "${names[@]:0:6}"; do await is_ready "$name"; done; }

deploy() {
    {
        printf '[home]\nname = "ae"\njurisdiction = "ae"\nentity = "Home"\nnodes = 3\nhosts = ["10.78.1.1", "10.78.1.2", "10.78.1.3"]\n'
        printf 'provider = "ae"\nnetwork = "as64511"\n'
        for node in "${nodes[@]:3}"; do
            local name=${node%-*}
            printf '[[custodian]]\nname = "%s"\njurisdiction = "%s"\nentity = "Keys %s"\nnodes = 1\nhosts = ["%s"]\n' "$name" "$name" "$name" "${node#*:}"
            printf 'provider = "%s"\nnetwork = "as6451%s"\n' "$name" "$(cut -d. -f3 <<<"$node")"
        done
        printf '[policy.default]\nthreshold = 2\nmembers = ["ch", "is", "sg"]\n'
    } >topology.toml
    "$bin/quorate" deploy init --topology topology.toml deployment >/dev/null
    for name in "${names[@]}"; do
        # As on a real host, only ssh leads to the health plane.
        sed -i 's/^health = .*/health = "127.0.0.1:7000"/' "$(config_of "$name")"
        ip netns exec "$name" bash -c "$(start_command "$name")"
    done
    await_ready
}

# The tester has no layout.toml, no officer's key, and an operator's certificate only for the home.
equip_tester() {
    mkdir tester
    cp -r deployment/ae/trust tester/
    for name in anna bo; do await quorate --keystore "tester/$name" login --name "$name" >/dev/null; done
    local key
    key=$(quorate --json audit init-key --no-passphrase --out tester/auditor.key | jq -r .public)
    for name in ch is sg nz; do
        await quorate officer propose "$name" --reason test admit-auditor "tester=$key" >/dev/null
    done
    urls() { for name in "${@:2}"; do printf '"https://%s", ' "$(listens "$name" "$1")"; done; }
    {
        grep '^deployment = ' deployment/layout.toml
        echo "trust = 'trust'"$'\n'"[[home]]"$'\n'"name = 'ae'"$'\n'"ca = '../deployment/ae/ca.crt'"
        echo "endpoints = [$(urls client ae-{1,2,3})]"$'\n'"[audit]"
        for name in ch is sg nz; do echo "$name = [$(urls audit "$name-1")]"; done
        echo "[operator.ae]"$'\n'"endpoints = [$(urls operator ae-{1,2,3})]"
        printf "%s = '../deployment/ae/%s'\n" ca ca.crt certificate operator.crt key operator.key
    } >tester/client.toml
}

write_inventory() {
    echo "undo_after_s = $1"
    echo "ssh = ['ssh', '-F', '../ssh_config']"$'\n'"keystores = ['anna', 'bo']"$'\n'"auditor_key = 'auditor.key'"
    for node in "${nodes[@]}"; do
        local name=${node%:*}
        printf "[[node]]\ncluster = '%s'\nid = %s\nhost = '%s'\n" "${name%-*}" "${name#*-}" "${node#*:}"
        printf "peer = '%s'\nhealth = '127.0.0.1:7000'\n" "$(listens "$name" peer)"
        printf "pid = 'cat %s'\nstart = '%s'\n" "$lab/$name.pid" "$(start_command "$name")"
    done
} >tester/inventory.toml

# Prints one word for each fault that a host has now.
faults() {
    for name in "${names[@]}"; do
        case $(awk '/^State:/ { print $2 }' "/proc/$(cat "$name.pid")/status" 2>/dev/null) in
        T) echo paused ;;
        Z | '') echo killed ;;
        esac
        [ -z "$(ip netns exec "$name" nft list tables)" ] || echo cut
    done | sort -u | xargs
}
has_faults() { [ "$(faults)" = "$1" ]; }

# Starts the harness in a process group of its own, as a shell does, and sets $harness.
start() {
    : >said
    setsid "$bin/quorate-jepsen" run --attach tester --inventory tester/inventory.toml "$@" >>said 2>&1 <&0 &
    harness=$!
}
has_said() {
    grep -q "$1" said && return
    kill -0 "$harness" 2>/dev/null || grep -q "$1" said || fail "the harness ended without saying '$1'"
    return 1
}
ends_with() {
    local code=0
    wait "$harness" || code=$?
    [ "$code" -eq "$1" ] || fail "exit code $code instead of $1"
    grep -q "$2" said || fail "the harness did not say '$2'"
}

# Starts a run whose one fault would last for ten minutes, and waits until the hosts have it.
start_with_fault() {
    printf 'time_s = 900\nrate = 2.0\n[[fault]]\nname = "%s"\nat_ms = 0\nhold_ms = 600000\n' "$1+partition-one" >long.toml
    start --schedule long.toml --yes </dev/null
    await has_said "^$1-and-partition-one: "
    has_faults "cut $2" || fail "the hosts have '$(faults)' instead of 'cut $2'"
}

part_undo() {
    write_inventory 3600
    start --nemesis kill <<<no
    ends_with 3 "nothing was changed; answer yes"
    grep -q "nz is not in the charter's policy" said || fail "the spare is not left alone"

    echo "Ctrl-C"
    start_with_fault kill killed
    kill -INT -- "-$harness"
    ends_with 3 interrupted
    has_faults '' || fail "after Ctrl-C, the hosts have: $(faults)"

    echo "the harness is killed"
    await_ready
    start_with_fault pause paused
    kill -KILL "$harness"
    await has_faults ''

    echo "the network between tester and hosts fails"
    write_inventory 8
    await_ready
    start_with_fault kill killed
    ip link set lab down
    await has_faults ''
    ip link set lab up
    kill -TERM "$harness"
    ends_with 3 "undid the faults"
}

part_valid() {
    write_inventory 30
    cat >mine.sh <<'END'
#!/bin/sh -e
set -- "$1" $(echo "$QUORATE_NODES" | grep '^is/1 ')
[ "$1" = recover ] || { ssh -F ssh_config "$3" kill -KILL "$4" && echo "killed $2"; }
END
    chmod +x mine.sh
    fault() { printf '[[fault]]\nname = "%s"\nat_ms = %s000\nhold_ms = %s000\nnodes = [%s]\n' "$@"; }
    {
        echo "time_s = 80"
        fault kill 3 11 '"ae/1", "ch/1"'
        fault partition-one 20 11 '"ae/2"'
        fault pause 37 4 '"sg/1"'
        fault script:./mine.sh 47 2 ''
        fault partition-ring 57 4 ''
    } >all.toml
    start --schedule all.toml <<<yes
    ends_with 0 "valid? true"
    [ "$(grep -c '^recovered from' said)" -eq 5 ] || fail "not all faults were injected"
    has_faults '' || fail "after the run, the hosts have: $(faults)"
    cat said

    echo "a node ends although no fault hit it"
    start --time 20 --yes </dev/null
    await has_said "processes; 0 faults"
    kill -KILL "$(cat sg-1.pid)"
    await test ! -e "/proc/$(cat sg-1.pid)"
    ip netns exec sg-1 bash -c "$(start_command sg-1)"
    ends_with 1 "unexpected-ends: sg/1 ended"

    echo "the baseline is not ready"
    quorate custodian freeze ch --reason test >/dev/null
    start --nemesis kill --yes </dev/null
    ends_with 3 "nothing was changed: ch/1 is not ready"
}

touch said
create_hosts
deploy
equip_tester
"part_$1"
echo "passed in $SECONDS s"
