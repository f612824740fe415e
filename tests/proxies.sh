#!/usr/bin/env bash
# Runs a home and a sign-in service behind real nginx and HAProxy, as docs/operations/network.md configures them.
#
#   tests/proxies.sh PROGRAMS_DIR TOOLS_DIR
#
# Needs root on Debian. It unpacks the proxies into TOOLS_DIR at the first run, because installing them would start services.
# Its own network and mounts give it the page's addresses and paths. It changes only `id.example`, because the trial login needs `localhost`.
set -euo pipefail
page=$(dirname "$(realpath "$0")")/../docs/operations/network.md
programs=$(realpath "$1")
mkdir -p "$2"
tools=$(realpath "$2")

if [ "${3:-}" != --isolated ]; then
    if [ ! -e "$tools/unpacked" ]; then
        apt-get update -q
        mkdir -p "$tools/packages/partial"
        apt-get install -q -y --no-install-recommends --download-only --reinstall -o Dir::Cache::archives="$tools/packages" \
            haproxy nginx nginx-common libnginx-mod-stream
        for package in "$tools"/packages/*.deb; do dpkg-deb -x "$package" "$tools"; done
        touch "$tools/unpacked"
    fi
    # All processes end with the first one of their namespace.
    exec unshare --net --mount-proc --pid --kill-child "$0" "$programs" "$tools" --isolated
fi

work=$(mktemp -d)
cd "$work"
finish() {
    local code=$?
    [ "$code" -eq 0 ] || tail -n 20 -- *.log >&2
    rm -rf "$work"
}
trap finish EXIT
LD_LIBRARY_PATH=$tools/usr/lib/$(uname -m)-linux-gnu:$tools/usr/lib
export PATH=$programs:$tools/usr/sbin:$PATH:/usr/sbin LD_LIBRARY_PATH
export HOME=$work XDG_STATE_HOME=$work/state QUORATE_NO_PASSPHRASE=true SSL_CERT_FILE=$work/public-ca.crt no_proxy='*'
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY

fail() { echo "FAILED: $*" >&2 && exit 1; }
eventually() {
    local until=$((SECONDS + 90))
    until "$@"; do
        [ "$SECONDS" -lt "$until" ] || fail "$*"
        sleep 0.2
    done
}
# block LANGUAGE N: prints the page's Nth block in that language.
block() {
    awk -v fence='```'"$1" -v n="$2" '/^```/ { inside = $0 == fence && ++seen == n; next } inside' "$page" | sed 's/id\.example/localhost/g' | grep .
}
status() { curl --silent --max-time 30 --cacert public-ca.crt --output /dev/null --write-out '%{http_code}' "$@" || true; }
answers() { [ "$(status "$@")" = 200 ]; }

# Proxies connect from 10.0.0.5, and callers from 192.0.2.0/24.
prepare_machine() {
    ip link set lo up
    ip address add 10.0.0.5/32 dev lo
    ip address add 192.0.2.2/32 dev lo
    ip route add local 10.0.0.0/24 dev lo src 10.0.0.5
    ip route add local 192.0.2.0/24 dev lo src 192.0.2.2
    printf '127.0.0.1 localhost\n192.0.2.1 chat.example\n' >hosts
    mount --bind hosts /etc/hosts
    mount -t tmpfs none /etc/ssl/private
    mount -t tmpfs none /var/lib
    mount -t tmpfs none /var/log
    mkdir /var/lib/nginx /var/log/nginx
    local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30) name
    "${new[@]}" -subj /CN=public -keyout public-ca.key -out public-ca.crt 2>>openssl.log
    for name in chat.example localhost; do
        "${new[@]}" -subj "/CN=$name" -CA public-ca.crt -CAkey public-ca.key -keyout "$name.key" -out "$name.crt" \
            -addext "subjectAltName=DNS:$name" -addext basicConstraints=CA:FALSE 2>>openssl.log
        cat "$name.crt" "$name.key" >"/etc/ssl/private/$name.pem"
    done
}

start_deployment() {
    local name nodes=3 table='[home]' n config
    for name in ae ch is sg; do
        printf '%s\nnodes = %s\n' "$table" $nodes
        printf "%s = \"$name\"\n" name jurisdiction entity provider network
        nodes=1 table='[[custodian]]'
    done >topology.toml
    printf '[policy.default]\nthreshold = 2\nmembers = ["ch", "is", "sg"]\nwrite_margin = 1\n[options]\nslow_elections = true\nbase_port = 8000\n' >>topology.toml
    quorate deploy init d --topology topology.toml >init.log 2>&1
    cp d/ae/ca.crt /etc/ssl/private/home-ca.crt
    for n in 1 2 3; do
        config=d/ae/node-$n/config.toml
        sed -i -e "s/^client = .*/client = \"10.0.0.1$n:7104\"/" -e "s/^health = .*/health = \"10.0.0.1$n:7103\"/" \
            -e "s|^proxies = .*|$(block toml 1 | grep ^proxies)|" "$config"
        printf '[web]\norigins = []\ncert = "%s.crt"\nkey = "%s.key"\n' "$work"/chat.example{,} >>"$config"
    done
    for config in d/*/node-*/config.toml; do quorate-node --config "$config" >"${config//\//-}.log" 2>&1 & done
    for n in 1 2 3; do eventually answers "http://10.0.0.1$n:7103/readyz"; done

    { block toml 2 && printf 'url = "https://localhost"\nmetrics = "127.0.0.1:7461"\ntrial = true\n[limits]\naddress_per_minute = 60\n'; } >d/id-ee/sign-in.toml
    quorate --deployment d identity serve --authority d/id-ee >sign-in.log 2>&1 &
    eventually answers http://127.0.0.1:7461/readyz
}

# use URL: lets `user` reach the home there.
use() {
    mkdir -p client
    cp -r d/ae/trust client/
    { grep ^deployment d/layout.toml && printf 'trust = "trust"\nsign_in = "https://localhost"\n[[home]]\nname = "ae"\nendpoints = ["%s"]\n' "$1"; } >client/client.toml
    eventually answers "$1/v1/status"
}
user() { timeout 120 quorate --deployment client --keystore anna "$@"; }

proxies=()
# start_nginx NAME CONFIGURATION
start_nginx() {
    printf 'load_module %s;\ndaemon off;\npid %s;\nevents {}\n%s\n' "$tools/usr/lib/nginx/modules/ngx_stream_module.so" "$work/$1.pid" "$2" >"$1.conf"
    nginx -e "$work/$1.log" -c "$work/$1.conf" &
    proxies+=($!)
}
# start_haproxy CONFIGURATION: adds it to the defaults of Debian's file.
start_haproxy() {
    { sed -n '/^defaults/,$p' "$tools/etc/haproxy/haproxy.cfg" | grep -v errorfile && echo "$1"; } >haproxy.cfg
    haproxy -db -f haproxy.cfg >haproxy.log 2>&1 &
    proxies+=($!)
}
stop_proxies() {
    kill "${proxies[@]}"
    wait "${proxies[@]}" || true
    proxies=()
}
# plain_server NAME UPSTREAM: prints a server on port 8443 that changes no default of nginx, except to name its caller.
plain_server() {
    echo "server { listen 8443 ssl; server_name $1; ssl_protocols TLSv1.3; ssl_certificate /etc/ssl/private/$1.pem; ssl_certificate_key /etc/ssl/private/$1.pem;
        location / { proxy_pass $2; proxy_set_header X-Forwarded-For \$proxy_add_x_forwarded_for; ${3:-} } }"
}
start_outer_nginx() {
    local name servers=
    for name in chat.example localhost; do
        servers+=$(plain_server $name https://10.0.0.6 'proxy_set_header Host $host; proxy_ssl_protocols TLSv1.3;')
    done
    start_nginx outer "http { $servers }"
}

# check_home URL: uses streams, and the largest requests of an upload and an import.
check_home() {
    local chat object watcher
    use "$1"
    chats=$((chats + 1))
    chat=$(user --json chat create "chat $chats" | jq -r .id)
    user inbox | grep "chat $chats" >/dev/null || fail "the inbox lacks the chat"
    timeout 120 quorate --deployment client --keystore anna message watch "$chat" >watch.log 2>&1 &
    watcher=$!
    # A buffer of 4 KiB needs more events than these to fill.
    for _ in 1 2 3 4 5; do
        user message send "$chat" "is it there" >/dev/null
        ! timeout 5 sh -c 'until grep -q "is it there" watch.log; do sleep 0.1; done' || break
    done
    grep -q "is it there" watch.log || fail "the stream is held back"
    kill "$watcher"

    object=$(user --json object put "$chat" file --quiet | jq -r .id)
    user object get "$chat" "$object" --out - --quiet | cmp - file
    # A repeated import would send nothing.
    jq -n --argjson id $chats '{$id, name: "import", messages: [range(1; 31) | {id: ., text: ("\($id)" * 100000)}]}' >"export-$chats.json"
    user import telegram "export-$chats.json" --quiet >import.log 2>&1 || fail "the import has failed"
}

# The longest message and the longest headers need more than the defaults.
check_limits() {
    local line
    line=$(head -c 8300 /dev/zero | tr '\0' x)
    answers -H "authorization: Bearer $line" -H "last-event-id: $line" https://chat.example/v1/status || fail "long headers are refused"
    head -c $((4 << 20)) /dev/zero >body
    # The node refuses it before it has read the body, which a proxy may report as 502.
    [[ $(status --data-binary @body https://chat.example/v1/chats) =~ 401|502 ]] || fail "a body of 4 MiB does not reach a node"
    # A node drops a request with too many headers. The proxy must not take that for the node's failure.
    local headers=() n
    for n in {1..70}; do headers+=(-H "h$n: x"); done
    head -c 200000 /dev/zero >body
    for n in {1..9}; do status "${headers[@]}" --data-binary @body https://chat.example/v1/chats >/dev/null; done
    answers https://chat.example/v1/status || fail "one caller has made the proxy give all nodes up"
}

# check_callers PORT: one caller uses up its limit at the sign-in service, in spite of forged headers. Another keeps its own.
check_callers() {
    local greedy=192.0.2.$((callers += 2)) url=https://localhost:$1/v1/service n
    local route=(--resolve "localhost:$1:192.0.2.1")
    eventually answers "${route[@]}" "$url"
    for ((n = 1; ; n++)); do
        [ "$(status "${route[@]}" --interface "$greedy" -H "x-forwarded-for: 198.51.100.$n, 10.0.0.1" -H "x-real-ip: 198.51.100.$n" "$url")" != 429 ] || break
        [ "$n" -lt 250 ] || fail "a caller has chosen its address"
    done
    # A shared limit would not have refilled for ten requests.
    for n in {1..10}; do
        answers "${route[@]}" --interface "192.0.2.$((callers + 1))" -H "x-forwarded-for: $greedy" "$url" || fail "two callers share a limit"
    done
}

polls() { curl -s http://127.0.0.1:7461/metrics | awk '/^quorate_sign_in_calls_total.*call="pairings"/ { n += $NF } END { print n + 0 }'; }
has_polled() { [ "$(polls)" -ge "$1" ]; }
# A new device asks once, and then waits through two long polls.
check_long_poll() {
    local before waiting
    before=$(polls)
    timeout 120 quorate --deployment client --keystore "device-$chats" login --trial anna >pairing.log 2>&1 &
    waiting=$!
    eventually has_polled $((before + 3))
    kill "$waiting" || fail "the new device has stopped waiting"
}

# A node allows TLS 1.2 only to a listed proxy, so a refusal shows that it knows the caller.
check_forwarded_tcp() {
    check_home https://chat.example
    answers --tls-max 1.2 --resolve chat.example:7104:10.0.0.11 https://chat.example:7104/v1/status || fail "a proxy cannot use TLS 1.2"
    ! answers --tls-max 1.2 https://chat.example/v1/status || fail "the node takes a caller for the proxy"
}

check_ended_tls() {
    use https://chat.example
    [ -d anna ] || user login --trial anna --username anna >login.log 2>&1
    check_home https://chat.example
    check_limits
    check_long_poll
    check_callers 443
    echo "--- and behind another nginx"
    start_outer_nginx
    check_home https://chat.example:8443
    check_callers 8443
}

chats=0 callers=8
prepare_machine
start_deployment
head -c 5000000 /dev/urandom >file

echo "--- HAProxy ends TLS"
start_haproxy "$(block haproxy 2)"
check_ended_tls
stop_proxies

echo "--- nginx ends TLS"
start_nginx nginx "http { $(block nginx 2) }"
check_ended_tls
stop_proxies

echo "--- nginx with its defaults: TLS 1.2, HTTP/1.0, buffers, and bodies of 1 MiB"
start_nginx nginx "http { $(plain_server chat.example https://10.0.0.11:7104) }"
check_home https://chat.example:8443
stop_proxies

echo "--- HAProxy forwards TCP"
start_haproxy "$(block haproxy 1)"
check_forwarded_tcp
stop_proxies

echo "--- nginx forwards TCP"
start_nginx nginx "$(block nginx 1)"
check_forwarded_tcp
stop_proxies
echo "All proxies passed."
