# shellcheck shell=bash
# Functions for install.rs. Everything that they create is in the current directory.

# Prints systemd's complaints about the units, after editing them with the sed script $1.
verify_units() {
    cp "$SOURCE"/docs/deploy/quorate-* .
    sed -i "s|/usr/local/bin|$RELEASE|; $1" quorate-*
    systemd-analyze verify --recursive-errors=no ./quorate-* 2>&1
}

# Uses private storage, and the test's own limits, because a sandbox may forbid raising them.
podman() {
    printf '[containers]\ndefault_ulimits = []\n' >containers.conf
    local memlock
    memlock=$(prlimit --memlock --noheadings --raw --output HARD)
    set -- "${@/#memlock=*/memlock=${memlock/unlimited/-1}}"
    # A relative parent keeps the containers within the test's resource limits.
    [ "$1" != run ] || set -- run --cgroups no-conmon --cgroup-parent . --ulimit nproc=4096 "${@:2}"
    CONTAINERS_CONF=$PWD/containers.conf command podman --root "$PWD/images" --runroot "$PWD/run" \
        --tmpdir "$PWD/podman" --storage-driver vfs --runtime runc --cgroup-manager cgroupfs \
        --events-backend none "${@/#nofile=*/nofile=$(ulimit -Hn)}"
}

remove_containers() { [ ! -d images ] || podman rm --all --force --time 0; }
logs() { tail -n 40 machine/units.log images/vfs-containers/*/userdata/ctr.log; }

# Starts this machine's systemd as process 1 of a container.
# Its targets are empty, so that no unit of a real boot can change the kernel's settings.
boot_systemd() {
    umask 022
    local units=machine/etc/systemd/system name
    mkdir -p $units/service.d machine/{var/lib,var/tmp,tmp,usr} local/bin
    for name in bin sbin lib lib64; do ln -s usr/$name machine/$name; done
    for name in sysinit basic multi-user timers; do echo '[Unit]' >$units/$name.target; done
    printf '[Service]\nStandardOutput=append:/units.log\n' >$units/service.d/log.conf
    echo 'root:x:0:0::/:/bin/sh' >machine/etc/passwd
    echo 'root:x:0:' >machine/etc/group
    systemd-id128 new >machine/etc/machine-id
    # With cgroups v1, podman's own systemd mode would share the host's hierarchy.
    local init='mount -t tmpfs none /sys/fs && mkdir /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup &&
        exec /lib/systemd/systemd --unit multi-user.target'
    podman run --detach --tty --name machine --systemd false --tmpfs /run --cgroupns private --network host \
        --cap-add SYS_ADMIN,MKNOD --ulimit nofile=65536 --env SYSTEMD_UNIT_PATH=/etc/systemd/system \
        --env RELEASE=/release --env SOURCE=/source --env ADDRESS --env TOKEN=/node-1.token \
        -v /usr:/usr:ro -v "$PWD/local:/usr/local" -v "$RELEASE:/release:ro" -v "$SOURCE:/source:ro" \
        --rootfs "$PWD/machine" sh -c "$init"
    wait_for multi-user.target ActiveState active
}

inside() { podman exec machine timeout 90 bash -euc "$1"; }

# Waits until the property $2 of unit $1 matches $3.
wait_for() { inside "until systemctl show --value -p $2 $1 | grep -qx '$3'; do sleep 0.2; done"; }

# Installs the audit units for deployment $1 and auditor key $2, and lets the timer fire at once.
run_audit_timer() {
    local state=machine/var/lib/quorate-audit units=machine/etc/systemd/system
    mkdir machine/etc/quorate $state $units/quorate-audit.timer.d
    tar -cC "$1" --exclude data --exclude '*.log' . | tar -xC machine/etc/quorate
    cp -a "$2" $state/auditor.key
    cp -a "$1/keystores/tester" $state/keystore
    cp "$SOURCE"/docs/deploy/quorate-audit.* $units
    printf '[Timer]\nOnActiveSec=0\nAccuracySec=1ms\nRandomizedDelaySec=0\n' >$units/quorate-audit.timer.d/now.conf
    ln -s /release/quorate local/bin
    inside 'useradd --system quorate-audit
        install -d -o quorate-audit /var/lib/prometheus/node-exporter
        chown -R quorate-audit /etc/quorate /var/lib/quorate-audit
        systemctl enable --now quorate-audit.timer'
    wait_for quorate-audit InactiveEnterTimestamp '..*'
    inside '! systemctl is-failed quorate-audit'
    test -s machine/var/lib/prometheus/node-exporter/quorate-audit.prom
}
