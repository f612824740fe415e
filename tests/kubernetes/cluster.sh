#!/usr/bin/env bash
# Runs a command with a Kubernetes cluster of one machine: etcd, the control plane, a kubelet and containerd.
#
#   tests/kubernetes/cluster.sh COMMAND...
#
# Needs root. Everything runs in namespaces of its own, and ends with the command. That gets KUBECONFIG, a directory
# in WORK, and a `podman` with storage of its own. Pods reach the machine at 10.88.0.1, and resolve the names in
# /etc/hosts as of the last SIGHUP to $DNSMASQ.
set -euo pipefail

if [ $$ != 1 ]; then
    WORK=$(mktemp -d -p /var/tmp)
    export WORK
    # The kubelet takes the root of its cgroup namespace for the machine's.
    groups=()
    while IFS=: read -r _ controllers path; do
        mount=/sys/fs/cgroup/${controllers#name=}
        [ -n "$controllers" ] || [ ! -d "$mount/unified" ] || mount+=unified
        groups+=("$mount$path/quorate-kubernetes-$$")
    done </proc/self/cgroup
    trap 'find "${groups[@]}" -depth -type d -delete; rm -rf "$WORK"' EXIT
    (
        for group in "${groups[@]}"; do
            mkdir "$group"
            case $group in */cpuset/*) for file in cpuset.{cpus,mems}; do cat "$group/../$file" >"$group/$file"; done ;; esac
            echo $BASHPID >"$group/cgroup.procs"
        done
        exec unshare --cgroup --mount --net --uts --pid --fork --kill-child --mount-proc "$0" "$@"
    )
    exit
fi

for mount in $(findmnt -rn -t cgroup,cgroup2 -o TARGET); do
    read -r type options < <(findmnt -n -o FSTYPE,FS-OPTIONS "$mount")
    umount "$mount"
    mount -t "$type" -o "$options" cgroup "$mount"
done
# The kubelet would change these settings of the whole machine.
for setting in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}; do
    echo 0 >"$WORK/${setting##*/}"
    [ ! -e "/proc/sys/$setting" ] || mount --bind "$WORK/${setting##*/}" "/proc/sys/$setting"
done
for dir in /run /var/log /var/lib/{kubelet,cni}; do mkdir -p $dir && mount -t tmpfs tmpfs $dir; done
mount --make-rshared /
hostname machine
ip link set lo up
ip link add machine type bridge
ip address add 10.88.0.1/32 dev machine
ip link set machine up
ip route add default dev machine
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
export KUBECONFIG=$WORK/kubeconfig CONTAINERD_ADDRESS=/run/containerd/containerd.sock CONTAINERD_NAMESPACE=k8s.io

start() { "$@" >"$WORK/$1.log" 2>&1 & }
await() {
    for _ in $(seq 240); do "$@" &>/dev/null && return || sleep 0.5; done
    tail -n 15 "$WORK"/*.log >&2
    "$@"
}

pushd "$WORK" >/dev/null
mkdir cni pause
echo '127.0.0.1 localhost machine' >hosts
mount --bind hosts /etc/hosts
printf '[storage]\ndriver = "overlay"\ngraphroot = "%s"\nrunroot = "/run/podman"\n' "$WORK/podman" >storage.conf
export CONTAINERS_STORAGE_CONF=$WORK/storage.conf
cat >cni/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp",
 "ipam": {"type": "host-local", "subnet": "10.89.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
cat >containerd.toml <<END
version = 2
root = "$WORK/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:latest"
restrict_oom_score_adj = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "$WORK/cni" }
END
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
clusterDNS: [10.88.0.1]
resolvConf: ""
failSwapOn: false
failCgroupV1: false
oomScoreAdj: 0
makeIPTablesUtilChains: false
syncFrequency: 5s
evictionHard: { memory.available: 1Mi }
imageGCHighThresholdPercent: 100
END
openssl genrsa -out accounts.key 2048 2>/dev/null
openssl rsa -in accounts.key -pubout -out accounts.pub 2>/dev/null
token=$(openssl rand -hex 16)
echo "$token,admin,admin,system:masters" >tokens.csv
cat >kubeconfig <<END
{"apiVersion": "v1", "kind": "Config", "current-context": "test",
 "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
 "clusters": [{"name": "test", "cluster": {"server": "https://10.88.0.1:6443", "certificate-authority": "$WORK/api/apiserver.crt"}}],
 "users": [{"name": "admin", "user": {"token": "$token"}}]}
END

start etcd --data-dir /run/etcd
start containerd --config containerd.toml
start dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --local=/#/
export DNSMASQ=$!
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir api --advertise-address 10.88.0.1 \
    --service-cluster-ip-range 10.96.0.0/24 --token-auth-file tokens.csv --authorization-mode RBAC \
    --service-account-issuer https://kubernetes.default.svc --service-account-key-file accounts.pub \
    --service-account-signing-key-file accounts.key --kubelet-preferred-address-types InternalIP
cp "$(command -v catatonit)" pause
tar -C pause -c . | podman import -q --change 'ENTRYPOINT ["/catatonit", "-P"]' - localhost/pause >/dev/null
await kubectl get --raw /readyz
podman save -q localhost/pause | ctr images import - >/dev/null
start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --root-ca-file api/apiserver.crt
start kube-scheduler --kubeconfig kubeconfig --leader-elect=false
start kube-proxy --kubeconfig kubeconfig --proxy-mode nftables --conntrack-max-per-core 0 --oom-score-adj 0 \
    --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
start kubelet --kubeconfig kubeconfig --config kubelet.yaml --node-ip 10.88.0.1
await kubectl wait --for condition=Ready --timeout 0 node/machine
await kubectl get serviceaccount default
popd >/dev/null
"$@"
