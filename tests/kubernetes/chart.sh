#!/usr/bin/env bash
# Takes the Helm chart through docs/operations/install.md: set-up, restarts, and a lost volume.
#
#   tests/kubernetes/cluster.sh tests/kubernetes/chart.sh PROGRAMS
#
# PROGRAMS is a directory with quorate and quorate-node. The variables PAGE_* have the page's commands:
# tests/tests/deployment/lifecycle/install.rs sets them. The custodian ch has three nodes that unlock with Vault.
# The home ae and the custodians is and sg have one node each, with a key file.
set -Eeuo pipefail
programs=$(realpath "$1")
PACKAGING=$(realpath "$(dirname "$0")/../../node/server/packaging")
cd "$WORK"
export PATH=$programs:$PATH HOME=$WORK QUORATE_KEYSTORE=$WORK/keystore QUORATE_NO_PASSPHRASE=true
export PACKAGING NAME=ch ROLE=custodian NAMESPACE=default IMAGE=localhost/quorate-vault:latest DOMAIN=quorate.test
export QUORATE_DEPLOYMENT=ch ACCOUNTS_KEY=accounts.pub VAULT_ADDR=http://10.88.0.1:8200 VAULT_TOKEN=test
exec </dev/null

report() {
    echo "Failed in line $1." >&2
    kubectl get pods,pvc >&2
    kubectl get events --field-selector type=Warning | tail -n 10 >&2
    kubectl logs --selector app.kubernetes.io/name=quorate --prefix --tail 8 >&2
}
trap '[ $BASH_SUBSHELL != 0 ] || report $LINENO' ERR
step() { echo "--- ${SECONDS} s: $*"; }
# Repeats a command for up to three minutes, and prints its last output.
await() {
    local end=$((SECONDS + 180))
    until "$@" >awaited.out 2>awaited.err; do
        [ $SECONDS -lt $end ] || { cat awaited.{out,err} >&2 && return 1; }
        sleep 2
    done
    cat awaited.out
}
q() { timeout 180 quorate --deployment "$@"; }
page() { bash -euo pipefail -c "$1"; }
ready() { await kubectl wait --for condition=Ready --timeout 0 "${@/#/pod/}"; }
# The command fails while other nodes stay locked, so this asks the node.
unlock() { await try_unlock; }
try_unlock() {
    page "$PAGE_UNLOCK" || true
    curl -fsS "http://$(kubectl get pod "$POD" -o 'jsonpath={.status.podIP}'):7103/metrics" | grep -x 'quorate_unlocked 1'
}
decide() { q ch officer propose ch --key ch-a.key --also ch-b.key --reason test "$@"; }
# add_volume NAME POD. Unlike hostPath, a local volume gets the pod's fsGroup.
add_volume() {
    mkdir -p "volumes/$1"
    kubectl create -f - <<END
{"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "$1"}, "spec": {
 "capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": "$WORK/volumes/$1"},
 "claimRef": {"namespace": "default", "name": "data-$2"},
 "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]}}}}
END
}

step "images"
"$PACKAGING/build-image" "$programs" quorate >/dev/null
page "$PAGE_IMAGE" >/dev/null
podman save -q $IMAGE | ctr images import -

step "Vault"
vault server -dev -dev-listen-address 10.88.0.1:8200 -dev-root-token-id test >vault.log 2>&1 &
await vault status >/dev/null
page "$PAGE_VAULT" >/dev/null

step "installation"
kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
page "$PAGE_PASSPHRASE"
pods=(ae-1 ch-{1,2,3} is-1 sg-1)
for pod in "${pods[@]}"; do add_volume "$pod" "$pod"; done
echo '{ spreadBy: "", resources: null }' >values.yaml
page "$PAGE_INSTALL" >/dev/null
values=(--set "image=$IMAGE,domain=$DOMAIN,nodes=1,passphraseSecret=,resources=null")
helm lint --strict "$PACKAGING/chart" "${values[@]}"
for name in ae is sg; do helm install $name "$PACKAGING/chart" "${values[@]}" >/dev/null; done
for pod in "${pods[@]}"; do
    echo "$(kubectl get service "$pod" -o 'jsonpath={.spec.clusterIP}') $pod.quorate.test" >>/etc/hosts
    POD=$pod await page "$PAGE_REQUEST" >"$pod.request"
done
kill -HUP "$DNSMASQ"

step "a waiting node stops at once, and keeps its request"
timeout 20 kubectl delete pod ch-1
[ "$(POD=ch-1 await page "$PAGE_REQUEST")" = "$(cat ch-1.request)" ]

step "charter"
company() { echo --entity "Company-$1" --nodes "$(cat "$1"-?.request | paste -sd,)" --provider "p$1" --network "n$1"; }
# shellcheck disable=SC2046
q ae setup new ae $(company ae) --keys key-file --custodians ch,is,sg --threshold 2 >/dev/null
invitation=$(q ae setup invite | awk 'length($NF) > 60 { word = $NF } END { print word }')
for name in ch is sg; do
    options=(--keys key-file)
    [ $name != ch ] || options=(--keys "command,passphrase")
    for officer in a b c; do options+=(--officer "$officer=$(quorate officer init-key --out $name-$officer.key)"); done
    # shellcheck disable=SC2046
    q $name setup join "$invitation" $name $(company $name) "${options[@]}" >/dev/null
done
q id setup join "$invitation" id --entity Authority --jurisdiction ee --authority >/dev/null
q ae setup charter ./*/*.answer --out first.charter >/dev/null
hash=$(q ae --json setup show first.charter | jq -r .hash)
for name in ch is sg ae id; do
    options=()
    for key in "$name"-?.key; do
        [ ! -e "$key" ] || options+=(--signature "$(quorate officer accept first.charter --key "$key" --hash "$hash" | tail -n 1)")
    done
    q $name setup accept first.charter --hash "$hash" "${options[@]}" >/dev/null
done

step "tokens, and the only unlock by a person"
for pod in "${pods[@]}"; do NAME=${pod%-*} POD=$pod NODE=${pod#*-} page "$PAGE_TOKEN"; done
for pod in ch-{1,2,3}; do POD=$pod unlock; done
ready "${pods[@]}"
q ae setup status --wait

step "a message"
device=$(q ae login --name anna --authority id --out request.json 2>&1 | grep -oE '[0-9a-f]{64}' | tail -n 1)
q id identity enrol request.json --device "$device"
await q ae login --complete request.json
await q ae chat create Tea
await q ae message send Tea "Green or black?"

step "the disruption budget lets only one node go"
evict() {
    echo "{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$1\"}}" |
        kubectl create --raw "/api/v1/namespaces/default/pods/$1/eviction" -f -
}
kubectl cordon machine
await evict ch-1
if evict ch-2 2>refusal; then false; fi
grep 'disruption budget' refusal
await kubectl wait --for jsonpath='{.status.phase}'=Pending --timeout 0 pod/ch-1
kubectl uncordon machine

step "all nodes start again without tokens, the passphrase or a person"
page "$PAGE_FORGET"
kubectl delete configmap/{ae,is,sg}-tokens
kubectl delete pod "${pods[@]}"
ready "${pods[@]}"
# The kubelet has given the files to the group again.
[ "$(stat -c '%u:%g %a' volumes/ch-1 volumes/ch-1/node/node.key | paste -sd,)" = '0:10001 2775,10001:10001 600' ]

step "a lost volume"
export POD=ch-3
page "$PAGE_PASSPHRASE"
page "$PAGE_EMPTY_VOLUME"
await sh -c '! kubectl get pv ch-3 | grep Bound'
add_volume replacement ch-3
request=$(await page "$PAGE_REQUEST")
await sh -c 'kubectl logs ch-3 | grep "the token is for another key"'
NEW_NODE=4 REQUEST=$request page "$PAGE_NEW_NODE"
NODE=4 page "$PAGE_TOKEN"
unlock
transfer_key() {
    curl -fsS --cacert ch/ca.crt --cert ch/operator.crt --key ch/operator.key https://ch-3.quorate.test:7102/v1/keys | jq -er .transfer_key
}
decide approve-node 4 "$(await transfer_key)"
await q ch cluster replace-node ch --node 3 --with 4
q ch custodian revoke-node ch --node 3 --yes
ready ch-3

step "the message is readable with the shares of ch"
helm uninstall sg --wait
kubectl wait --for delete pod/sg-1
kubectl delete pod ae-1 ch-1
ready ae-1 ch-1
await q ae message history Tea | grep -F "Green or black?"
step "passed"
