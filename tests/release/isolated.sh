#!/usr/bin/env bash
# isolated.sh DEPLOY [PACKAGE...]: installs the packages, and stores and reads a chat with `quorate` and `quorate-node`.
# DEPLOY is a `quorate` that has the command `deploy`. It only creates the deployment's files.
# Namespaces hide the checkout, and keep the packages, ports and processes away from the machine. Needs root.
set -euo pipefail
if [ $$ != 1 ]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    cp "${1:?usage: isolated.sh DEPLOY [PACKAGE...]}" "$work/deploy"
    mkdir "$work/packages"
    [ $# -eq 1 ] || cp "${@:2}" "$work/packages"
    # All processes end with the first one of their namespace.
    unshare --net --mount-proc --pid --kill-child "$(realpath "$0")" "$work"
    exit
fi

checkout=$(realpath "$(dirname "$0")/../..")
cd "$1"
mount -t tmpfs none "$checkout"
ip link set lo up
export HOME=$PWD XDG_STATE_HOME=$PWD/state no_proxy='*'

install_packages() {
    local dir
    for dir in etc usr var/lib var/log var/cache; do
        mkdir -p "changes/$dir" "overlay/$dir"
        mount -t overlay -o "lowerdir=/$dir,upperdir=$PWD/changes/$dir,workdir=$PWD/overlay/$dir" none "/$dir"
    done
    # The packages' scripts must not reach the machine's systemd.
    mount -t tmpfs none /run
    dpkg --install packages/*.deb
    PATH=/usr/bin:/usr/sbin
}

start_nodes() {
    local config
    nodes=()
    for config in d/*/node-*/config.toml; do
        quorate-node --config "$config" >>nodes.log 2>&1 &
        nodes+=($!)
    done
    for _ in {1..120}; do
        quorate status >status.log 2>&1 && return
        sleep 1
    done
    tail -n 40 nodes.log status.log >&2
    return 1
}

if compgen -G 'packages/*.deb' >/dev/null; then install_packages; fi
for program in quorate quorate-node; do echo "$(command -v "$program"): $("$program" --version)"; done
./deploy deploy topology | sed 's/^nodes = .*/nodes = 1/' >topology.toml
./deploy deploy init d --topology topology.toml >/dev/null
export QUORATE_DEPLOYMENT=$PWD/d
start_nodes

text="Green or black? $SRANDOM"
quorate login --name anna
quorate --identity anna chat create Tea
quorate --identity anna message send Tea "$text"
# After a restart, the home has no key in memory, so it needs the disks and the custodians.
kill "${nodes[@]}"
wait "${nodes[@]}"
start_nodes
quorate --identity anna message history Tea | grep -F "$text"
