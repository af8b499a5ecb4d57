#!/usr/bin/env bash
# Creates the secrets of deploy/compose.yaml in deploy/secrets: a CA, a server certificate, gossip keys and two tokens.
# Its passwords go into deploy/.env.
#   ./scripts/gen-certs.sh [--containers] [--directory DIR] [NAME ...]     names and addresses of the certificate; default: localhost 127.0.0.1
#
# --containers  makes keys and tokens readable for containers, which run as another user; otherwise only their owner can read them
# --directory   writes to DIR instead; a relative path begins at the root of the checkout
#
# For tests and closed networks. Existing files are kept, so running it twice changes nothing.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 077
for_containers=no
folder=deploy/secrets
while true; do
    case ${1-} in
    --containers) for_containers=yes && shift ;;
    --directory) folder=${2:?--directory needs a value} && shift 2 ;;
    *) break ;;
    esac
done
mkdir -p "$folder"
cd "$folder"

names=()
for name in "${@:-localhost}"; do
    case $name in
    *:* | *[0-9].[0-9]*.[0-9]*.[0-9]*) names+=("IP:$name") ;;
    *) names+=("DNS:$name") ;;
    esac
done
[ $# -gt 0 ] || names+=("IP:127.0.0.1")
# The name under which other containers reach the tier.
names+=("DNS:tidegate")

# LibreSSL, which is the openssl of macOS, would list the curve's parameters instead of its name. TLS libraries refuse such keys.
new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -pkeyopt ec_param_enc:named_curve -nodes)
if [ ! -e ca.crt ]; then
    openssl req -x509 "${new_key[@]}" -days 3650 -subj "/CN=tidegate example CA" \
        -addext "basicConstraints=critical,CA:TRUE" -addext "keyUsage=critical,keyCertSign,cRLSign" \
        -keyout ca.key -out ca.crt 2>/dev/null
fi
if [ ! -e server.crt ]; then
    openssl req -new "${new_key[@]}" -subj "/CN=${names[0]#*:}" \
        -keyout server.key -out server.csr 2>/dev/null
    # 825 days: Apple's clients refuse longer ones.
    openssl x509 -req -in server.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 825 -out server.crt -extfile <(
        IFS=,
        printf 'subjectAltName=%s\nextendedKeyUsage=serverAuth\nkeyUsage=critical,digitalSignature\n' "${names[*]}"
        printf 'basicConstraints=critical,CA:FALSE\n'
    ) 2>/dev/null
    rm -f server.csr ca.srl
fi
[ -e gossip.keys ] || openssl rand -base64 32 >gossip.keys
[ -e admin.token ] || openssl rand -hex 32 >admin.token
if [ ! -e read.token ]; then
    # The copy has the mode of admin.token.
    cp -p admin.token read.token.new
    openssl rand -hex 32 >read.token.new
    mv read.token.new read.token
fi
if [ "$folder" = deploy/secrets ]; then
    for name in EMQX_COOKIE EMQX_DASHBOARD_PASSWORD GRAFANA_PASSWORD; do
        # The line break ends a last line that has none.
        grep -qs "^$name=." ../.env || printf '\n%s=%s\n' "$name" "$(openssl rand -hex 16)" >>../.env
    done
    chmod 0600 ../.env
fi
chmod 0644 server.crt ca.crt
# The containers read these files as user 65532. Other users of the host cannot open the folder. Only the owner can read the CA's key.
[ "$for_containers" = no ] || chmod 0644 server.key gossip.keys admin.token read.token
printf '%s: ' "$folder"
openssl x509 -in server.crt -noout -text | sed -n '/Subject Alternative Name/{n;s/^ *//p;}'
