# shellcheck shell=bash
# Shared by .ci/run and tests/parts.sh: timed phases, and the tools that tests need.

export PATH="$PATH:/usr/sbin:/sbin"
[ ! -d /opt/node/bin ] || PATH=/opt/node/bin:$PATH
timings=

# phase NAME COMMAND...: runs the command and records its time. A failure ends the script.
phase() {
    current_phase=$1
    local started=$SECONDS
    printf '\n=== %s  %s\n' "$(date -u +%H:%M:%SZ)" "$1"
    "${@:2}"
    timings+=$(printf '%6d s  %s' $((SECONDS - started)) "$1")$'\n'
}

summary() {
    local code=$?
    printf '\n%s%6d s  total\n' "$timings" "$SECONDS"
    [ "$code" -eq 0 ] || echo "FAILED in phase '${current_phase:-}' with exit code $code" >&2
}

# Installs only missing Debian packages, so a prepared machine needs no network.
# Arguments name further tools.
install_tools() {
    local -A packages=(
        [gcc]=build-essential [strace]=strace [nft]=nftables [ip]=iproute2 [softhsm2-util]=softhsm2
        [mkfs.ext4]=e2fsprogs [openssl]=openssl [git]=git [mount]=mount [losetup]=util-linux
        [chromium]=chromium [go]=golang-go [faketime]=faketime [curl]=curl [systemd-analyze]=systemd [jq]=jq [script]=bsdutils
        [sshd]=openssh-server [ssh]=openssh-client [python3]=python3-venv [bsdtar]=libarchive-tools [unzip]=unzip
    )
    local missing=() tool
    for tool in "$@"; do packages[$tool]=$tool; done
    for tool in "${!packages[@]}"; do
        command -v "$tool" >/dev/null || missing+=("${packages[$tool]}")
    done
    # tests/interop verifies our logs with Go's own library, which Debian ships as source.
    [ -d /usr/share/gocode/src/golang.org/x/mod/sumdb/note ] || missing+=(golang-golang-x-mod-dev)
    if [ "${#missing[@]}" -gt 0 ]; then
        apt-get update -q
        DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends "${missing[@]}"
    fi
    # Tests need an S3 server that checks signatures. Debian has no small one.
    if ! command -v weed >/dev/null && [ ! -x /opt/seaweedfs/bin/weed ]; then
        if command -v micromamba >/dev/null; then
            micromamba create -q -y -p /opt/seaweedfs -c conda-forge seaweedfs=4.18
        else
            echo "Tests with S3 need SeaweedFS: put 'weed' or 'micromamba' into PATH." >&2
        fi
    fi
    if ! PATH=$PATH:/opt/vault/bin type vault &>/dev/null && command -v micromamba >/dev/null; then
        micromamba create -q -y -p /opt/vault -c conda-forge vault=2.0.1
    fi
    # Installing this package would start a service, so only unpack it.
    if ! command -v promtool >/dev/null && [ ! -x /opt/prometheus/usr/bin/promtool ]; then
        apt-get update -q
        mkdir -p /opt/prometheus
        (cd /opt/prometheus && apt-get download -q prometheus && dpkg-deb -x prometheus_*.deb .)
    fi
    # docs/site/build needs these, and says so if they are missing.
    if ! PATH=$PATH:/opt/mdbook/bin type mdbook lychee &>/dev/null && command -v micromamba >/dev/null; then
        micromamba create -q -y -p /opt/mdbook -c conda-forge mdbook=0.5.2 lychee=0.23.0
    fi
    install_node
    cargo fetch --locked
    echo "$(rustc --version), Node.js $(node --version), $(nproc) cores, Linux $(uname -r), CI=${CI:-}"
}

# Installs Node.js unless version 26 or later is there. Debian 12 has only version 18.
install_node() {
    if ! command -v npm >/dev/null || ! printf 'v26\n%s\n' "$(node --version)" | sort --version-sort --check=quiet; then
        if ! command -v micromamba >/dev/null; then
            echo "Node.js is missing or too old. Install version 26 or later with npm, or put 'micromamba' into PATH." >&2
            return 1
        fi
        micromamba create -q -y -p /opt/node -c conda-forge nodejs=26.10.0
        PATH=/opt/node/bin:$PATH
    fi
}

# Neither Debian 12 nor conda-forge has cargo-deb.
install_packaging_tools() {
    install_tools lintian
    PATH=$PATH:/opt/cargo-deb/bin
    command -v cargo-deb >/dev/null || cargo install --debug --locked --no-default-features --root /opt/cargo-deb cargo-deb@3.8.0
}
