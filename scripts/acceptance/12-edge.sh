#!/usr/bin/env bash
# Tests TLS and PROXY headers with OpenSSL, HAProxy, NGINX and mosquitto: sessions that resume on other instances and hours later, valid
# and invalid client certificates, renewal of certificates under load, balancers in front of tidegate, and brokers that require TLS.
set -euo pipefail
# shellcheck source=scripts/acceptance/lib.sh
. "$(dirname "$0")/lib.sh"

make_certs
cd "$work"
head -c 32 /dev/urandom | base64 >gossip.keys
subject() { openssl x509 -noout -subject -nameopt multiline | sed -n 's/.*commonName *= //p'; }

# A CA with a revocation list, and a valid client certificate besides many invalid ones.
mkdir ca
: >ca/index
echo 01 >ca/number
cat >ca.cnf <<'CNF'
[ca]
default_ca = d
[d]
database = ca/index
new_certs_dir = ca
default_md = sha256
policy = p
rand_serial = yes
unique_subject = no
crl_extensions = l
crlnumber = ca/number
[l]
authorityKeyIdentifier = keyid
[p]
commonName = supplied
[device]
basicConstraints = CA:FALSE
extendedKeyUsage = clientAuth
[ca_leaf]
basicConstraints = CA:TRUE
CNF
{
    for name in devices strangers; do
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$name.key" -out "$name.crt" -days 30 \
            -subj "/CN=$name" -addext basicConstraints=critical,CA:TRUE -addext keyUsage=keyCertSign,cRLSign
    done
    # device NAME CA EXTENSIONS FROM TO: creates a client certificate.
    device() {
        local extensions=()
        [ "$3" = none ] || extensions=(-extfile ca.cnf -extensions "$3")
        openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -out "$1.csr" -subj "/CN=$1"
        openssl ca -batch -config ca.cnf -notext -cert "$2.crt" -keyfile "$2.key" "${extensions[@]}" \
            -startdate "$4" -enddate "$5" -in "$1.csr" -out "$1.crt"
    }
    device good devices device 20200101000000Z 20490101000000Z
    device revoked devices device 20200101000000Z 20490101000000Z
    device expired devices device 20200101000000Z 20210101000000Z
    device early devices device 20480101000000Z 20490101000000Z
    device stranger strangers device 20200101000000Z 20490101000000Z
    device ca-leaf devices ca_leaf 20200101000000Z 20490101000000Z
    device old devices none 20200101000000Z 20490101000000Z
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout own.key -out own.crt -days 30 -subj /CN=own \
        -addext basicConstraints=critical,CA:FALSE
    openssl ca -config ca.cnf -cert devices.crt -keyfile devices.key -revoke revoked.crt
    openssl ca -config ca.cnf -cert devices.crt -keyfile devices.key -gencrl -crldays 30 -out devices.crl
} >openssl.log 2>&1 || { cat openssl.log >&2 && exit 1; }

start_mosquitto mosquitto 127.0.0.21 1883
start_mosquitto sealed 127.0.0.22 8883 "cafile $work/devices.crt" "certfile $work/listener.pem" "keyfile $work/listener.key" \
    'require_certificate true' 'use_identity_as_username true'

# configuration NUMBER: prints the configuration of one of the three instances.
configuration() {
    cat <<TOML
[instance]
name = "lb-$1"
[admin]
bind = "127.0.0.1$1:9090"
[cluster]
bind = "127.0.0.1$1:7946"
keys_file = "gossip.keys"
seeds = ["127.0.0.11:7946"]
[[listeners]]
name = "mqtts"
bind = "127.0.0.1$1:8883"
pool = "plain"
tls = { cert = "listener.pem", key = "listener.key" }
[[listeners]]
name = "devices"
bind = "127.0.0.1$1:8884"
pool = "plain"
tls = { cert = "listener.pem", key = "listener.key", client_ca = "devices.crt", crl = "devices.crl" }
[[listeners]]
name = "behind"
bind = "127.0.0.1$1:1884"
pool = "told"
accept_proxy = { from = ["127.0.0.1"] }
[[listeners]]
name = "behind-tls"
bind = "127.0.0.1$1:8885"
pool = "told"
accept_proxy = { from = ["127.0.0.1"] }
tls = { cert = "listener.pem", key = "listener.key" }
[[listeners]]
name = "sealed"
bind = "127.0.0.1$1:1885"
pool = "sealed"
[[listeners]]
name = "passed"
bind = "127.0.0.1$1:8886"
tls = "passthrough"
routes = { "mqtt.example.test" = "passed", default = "plain" }
[pools.plain]
endpoints = ["127.0.0.21:1883"]
[pools.passed]
endpoints = ["127.0.0.22:8883"]
[pools.told]
endpoints = ["127.0.0.31:1883"]
proxy_protocol = "v2"
[pools.sealed]
endpoints = ["127.0.0.22:8883"]
tls = { ca = "ca.pem", server_name = "localhost", cert = "good.crt", key = "good.key" }
[pools.wrong]
endpoints = ["127.0.0.22:8883"]
tls = { ca = "strangers.crt", server_name = "localhost", cert = "good.crt", key = "good.key" }
health = { interval = "200ms" }
TOML
}
# From Debian's package faketime. Without it, the tests of expired tickets are skipped.
other_clock=$(find /usr/lib -name libfaketime.so.1 2>/dev/null | head -n 1)
start_fake told 127.0.0.31:1883 serve --proxy
# run NUMBER [CLOCK]: starts an instance, with its clock moved by CLOCK, such as +1h.
run() {
    local clock=()
    # The command `faketime` would be the parent of the process, and signals would not reach tidegate.
    [ "$#" -lt 2 ] || clock=(env "LD_PRELOAD=$other_clock" "FAKETIME=$2")
    start "lb-$1" "${clock[@]}" "$TIDEGATE" run -c "lb-$1.toml"
    must "lb-$1 is ready" wait_for 10 curl -sf -o ready "http://127.0.0.1$1:9090/readyz"
}
for number in 1 2 3; do
    configuration "$number" >"lb-$number.toml"
    run "$number"
done

# A CONNECT of MQTT 3.1.1 with the client id "o". With TLS 1.3, tidegate sends the ticket together with the CONNACK.
connect='\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01o'
# openssl_client ADDRESS OPTION...: sends a CONNECT with `openssl s_client` and prints its output.
openssl_client() {
    local target=$1
    shift
    # shellcheck disable=SC2059 # the packet is the format
    { printf "$connect" && sleep 0.3; } | timeout 5 openssl s_client -connect "$target" -CAfile ca.pem "$@" 2>&1 || true
}
# resumes ADDRESS SESSION OPTION...: whether the saved session is resumed.
resumes() {
    local target=$1 session=$2
    shift 2
    openssl_client "$target" -sess_in "$session" "$@" | grep -aq '^Reused'
}
refuses() { ! "$@"; }

for version in tls1_2 tls1_3; do
    openssl_client 127.0.0.11:8883 "-$version" -sess_out "$version.session" >/dev/null
    for number in 1 2 3; do
        check "$version: a session of the first instance resumes on instance $number" \
            resumes "127.0.0.1$number:8883" "$version.session" "-$version"
    done
    check "$version: it does not resume on a listener that requires client certificates" \
        refuses resumes 127.0.0.12:8884 "$version.session" "-$version" -cert good.crt -key good.key
    openssl_client 127.0.0.11:8884 "-$version" -cert good.crt -key good.key -sess_out "$version.device" >/dev/null
    check "$version: a device resumes on another instance" \
        resumes 127.0.0.12:8884 "$version.device" "-$version" -cert good.crt -key good.key
done
signal lb-2 HUP
sleep 0.5
check "after a reload of unchanged files it resumes" resumes 127.0.0.12:8883 tls1_3.session -tls1_3
if [ -n "$other_clock" ]; then
    stop lb-3 KILL
    run 3 +1h
    check "an hour later it resumes" resumes 127.0.0.13:8883 tls1_3.session -tls1_3
    stop lb-3 KILL
    run 3 +3h
    check "three hours later it does not" refuses resumes 127.0.0.13:8883 tls1_3.session -tls1_3
    stop lb-3 KILL
    run 3
fi

# alert NAME: prints the TLS alert that a client with this certificate receives.
alert() {
    local own=()
    [ "$1" = none ] || own=(-cert "$1.crt" -key "$1.key")
    openssl_client 127.0.0.11:8884 -tls1_3 "${own[@]}" >heard
    grep -ao 'alert [a-z ]*' heard | head -n 1 || true
}
for row in 'good:' 'none:alert certificate required' 'revoked:alert certificate revoked' 'expired:alert certificate expired' \
    'early:alert certificate expired' 'stranger:alert unknown ca' 'own:alert unknown ca' 'ca-leaf:' 'old:'; do
    name=${row%%:*} expected=${row#*:}
    heard=$(alert "$name")
    case $name in
    ca-leaf | old) check "a device with a certificate \"$name\" is refused with an alert: $heard" test -n "$heard" ;;
    *) check "a device with a certificate \"$name\" receives \"${expected}\"" test "$heard" = "$expected" ;;
    esac
done

# The new revocation list contains the certificate that was valid until now, so its session must no longer resume. On a busy machine,
# tidegate checks the files only every ten seconds.
openssl ca -config ca.cnf -cert devices.crt -keyfile devices.key -revoke good.crt >>openssl.log 2>&1
openssl ca -config ca.cnf -cert devices.crt -keyfile devices.key -gencrl -crldays 30 -out new.crl >>openssl.log 2>&1
mv new.crl devices.crl
is_revoked() { openssl_client 127.0.0.12:8884 -tls1_3 -cert good.crt -key good.key -sess_in tls1_3.device | grep -aq 'certificate revoked'; }
check "a newly revoked device is refused within seconds, even with a session" wait_for 12 is_revoked

# Renew the certificate under load: first slowly, file by file, then by rename.
# The clients run in one Python process, which manages at most 90 handshakes a second on a slow machine.
rate=200 seconds=10
[ "$QUICK" = no ] || rate=50 seconds=7
start load "${clients[@]}" rate --target 127.0.0.11:8883 --ca ca.pem --rate "$rate" --seconds "$seconds" --hold 0.05
renewed() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -out "$1.crt" -days 30 -subj "/CN=$1" \
        -addext subjectAltName=DNS:localhost,IP:127.0.0.11 >>openssl.log 2>&1
}
shows() { [ "$(openssl_client 127.0.0.11:8883 -servername localhost | subject 2>/dev/null)" = "$1" ]; }
cp listener.pem former.pem
cp listener.key former.key
sleep 1
renewed second
cp second.crt listener.pem
sleep 2.5
check "a new certificate without its key is not used" refuses shows second
cp former.pem listener.pem
sleep 2.5
wait "${pid_of[load]}" || true
unset "pid_of[load]"
check "none of $((rate * seconds)) clients failed: $(tail -n 1 load.log)" grep -q '"failed": 0' load.log
cp second.crt new.pem && mv new.pem listener.pem
cp second.key new.key && mv new.key listener.key
check "the new certificate is served" wait_for 12 shows second
cp former.pem listener.pem
cp former.key listener.key
must "and the former one again" wait_for 12 refuses shows second

# HAProxy and NGINX in front of tidegate. The fake broker logs the PROXY headers that it receives.
cat >haproxy.cfg <<'CFG'
defaults
    mode tcp
    timeout connect 5s
    timeout client 60s
    timeout server 60s
listen v1
    bind 127.0.0.41:1001
    server lb 127.0.0.11:1884 send-proxy source 127.0.0.1
listen v2
    bind 127.0.0.41:1002
    unique-id-format %[uuid()]
    server lb 127.0.0.11:1884 send-proxy-v2-ssl-cn proxy-v2-options unique-id,crc32c source 127.0.0.1
listen tls
    bind 127.0.0.41:1003
    server lb 127.0.0.11:8885 send-proxy-v2 source 127.0.0.1
CFG
start haproxy haproxy -db -f haproxy.cfg
must "haproxy listens" wait_for 10 listens 127.0.0.41 1003
cat >nginx.conf <<CFG
load_module /usr/lib/nginx/modules/ngx_stream_module.so;
daemon off;
master_process off;
pid $work/nginx.pid;
error_log stderr;
events { worker_connections 512; }
stream {
    server {
        listen 127.0.0.42:1001;
        proxy_bind 127.0.0.1;
        proxy_protocol on;
        proxy_pass 127.0.0.11:1884;
    }
}
CFG
start nginx nginx -p "$work" -c "$work/nginx.conf"
must "nginx listens" wait_for 10 listens 127.0.0.42 1001
# behind NAME TARGET [OPTION...]: connects from 127.0.0.77 through this balancer, and checks that the broker receives that address.
behind() {
    local name=$1 target=$2
    shift 2
    start "$name" "${clients[@]}" idle --target "$target" --source 127.0.0.77 "$@"
    must "$name: a client is there" wait_for 10 grep -q '"open": 1' "$name.log"
    stop "$name"
    check "$name: the broker receives the client's address" grep -q 127.0.0.77 told.log
    : >told.log
}
behind haproxy-v1 127.0.0.41:1001
behind haproxy-v2 127.0.0.41:1002
behind haproxy-tls 127.0.0.41:1003 --ca ca.pem
behind nginx-v1 127.0.0.42:1001

# Invalid PROXY headers: each connection is closed and counted, and the next client is served.
if [ "$QUICK" = yes ]; then headers=500; else headers=10000; fi
cat >malformed.py <<'PY'
import random, socket, struct, sys
count, whole = int(sys.argv[1]), [b"PROXY TCP4 192.0.2.1 192.0.2.2 4000 1883\r\n"]
tlvs = b"\x20\x00\x0d\x05\x00\x00\x00\x00\x22\x00\x05meter" + b"\x02\x00\x04host" + b"\xea\x00\x03\x01vp"
whole.append(b"\r\n\r\n\0\r\nQUIT\n\x21\x11" + struct.pack(">H", 12 + len(tlvs)) + bytes([192, 0, 2, 1, 192, 0, 2, 2, 15, 160, 7, 91]) + tlvs)
dice = random.Random(14)
for number in range(count):
    header = bytearray(dice.choice(whole))
    for _ in range(dice.randint(1, 8)):
        header[dice.randrange(len(header))] = dice.randrange(256)
    header = header[: dice.randint(1, len(header))] if dice.random() < 0.5 else header + dice.randbytes(dice.randint(1, 600))
    with socket.create_connection(("127.0.0.11", 1884), timeout=5) as client:
        try:
            client.sendall(header)
            client.shutdown(socket.SHUT_WR)
            while client.recv(4096):
                pass
        except ConnectionError:
            pass
PY
closed() { curl -s http://127.0.0.11:9090/metrics | awk '/^tidegate_connections_closed_total/ { sum += $NF } END { print sum }'; }
before=$(closed)
all_are_counted() { [ "$(($(closed) - before))" -ge "$headers" ]; }
python3 malformed.py "$headers"
check "$headers malformed PROXY headers: every one is closed and counted" wait_for 5 all_are_counted
behind nginx-again 127.0.0.42:1001

# Brokers with TLS, and TLS that is passed through.
start plain "${clients[@]}" idle --target 127.0.0.11:1885 --count 5
check "clients without TLS reach a broker that requires TLS and a certificate" wait_for 10 grep -q '"open": 5' plain.log
check "a broker with a certificate of an unknown CA is down, and the API shows why" \
    wait_for 10 sh -c "curl -s http://127.0.0.11:9090/api/v1/pools | grep -q 'TLS: invalid peer certificate'"
start passed "${clients[@]}" idle --target 127.0.0.11:8886 --ca ca.pem --cert good.crt --key good.key --sni mqtt.example.test
check "TLS is passed through to the broker for its server name" wait_for 10 grep -q '"open": 1' passed.log
finish
