# shellcheck shell=sh
# Waits until the test cluster is ready, and prints how to use it. compose.yaml sets COMPOSE, CA_FILE and CONFIG_FILE.

# shellcheck source=deploy/test-cluster/addresses.sh
. /config/addresses.sh

# Enough for three EMQX nodes to start and to join.
deadline=$(($(date +%s) + 180))
read_token=$(cat /run/secrets/read.token)

fail() { echo "The test cluster is not ready: $1. See: $COMPOSE logs" >&2 && exit 1; }

# get INSTANCE RESOURCE: prints an answer of the admin API, or the error. BusyBox's wget would need the token as an argument, which every
# user of the host can see. printf is part of the shell.
get() {
    printf 'GET /api/v1/%s HTTP/1.0\r\nHost: %s:9090\r\nAuthorization: Bearer %s\r\n\r\n' "$2" "$1" "$read_token" |
        timeout 5 busybox nc "$1" 9090 2>&1
}

# wait_for_three INSTANCE RESOURCE STATES NOUN: waits until a list of the admin API has three entries whose state matches the pattern.
wait_for_three() {
    while true; do
        answer=$(get "$1" "$2")
        [ "$(echo "$answer" | grep -oE "\"state\": *\"($3)\"" | wc -l)" -lt 3 ] || return 0
        case $answer in *"bad address"*) fail "$1 has stopped" ;; esac
        [ "$(date +%s)" -lt "$deadline" ] || fail "fewer than three $4 are ready for $1"
        sleep 1
    done
}

for instance in lb-1 lb-2 lb-3; do
    wait_for_three "$instance" members alive instances
    # A drain outlasts a restart of the cluster, so waiting would not end it.
    wait_for_three "$instance" pools "up|draining" brokers
done

cat <<END

The test cluster is up, on 127.0.0.1:

  INSTANCE  MQTT   TLS    STATUS PAGE
  lb-1      11881  18881  http://127.0.0.1:19091
  lb-2      11882  18882  http://127.0.0.1:19092
  lb-3      11883  18883  http://127.0.0.1:19093

The page shows the brokers by address: broker-1 is $(addresses broker-1), broker-2 is $(addresses broker-2), broker-3 is $(addresses broker-3).
It asks for a token, which this command prints:
  $COMPOSE exec --user root devices cat /run/secrets/admin.token

Six devices connect to the tier's name, tidegate. In another terminal, watch their wills, send a message with TLS, or watch the tier:
  $COMPOSE exec devices mosquitto_sub -h lb-2 -t "wills/#" -t "demo/#" -v
  $COMPOSE exec devices mosquitto_pub -h tidegate -p 8883 --cafile /run/secrets/ca.crt -t demo/a -m hello
  $COMPOSE exec lb-2 /tidegate top

Or connect with any MQTT client on this host:
END
[ -n "$CA_FILE" ] || echo "  $COMPOSE cp lb-2:/run/secrets/ca.crt ca.crt"
cat <<END
  mosquitto_pub -h 127.0.0.1 -p 18882 --cafile ${CA_FILE:-ca.crt} -t demo/b -m hello

Try three failures, and watch the page of lb-2. The second command ends each one.
1. An instance dies. The brokers publish the wills of its devices, which fail over to the other instances.
  $COMPOSE kill lb-1
  $COMPOSE start lb-1
2. A broker dies. It leaves DNS and the page's table, and its devices reconnect to another broker.
  $COMPOSE kill broker-1
  $COMPOSE start broker-1
3. A broker hangs. Its port stays open, so an instance notices that when a new client gets no answer there, and then prefers the others.
   With EMQX, logins at the other nodes hang, too, because they wait for a lock on this one: see docs/emqx.md#a-node-that-hangs.
  $COMPOSE pause broker-2
  $COMPOSE unpause broker-2

To change the configuration, edit $CONFIG_FILE, copy it to the instances, and reload:
  $COMPOSE run --rm config
  $COMPOSE exec lb-2 /tidegate reload --all

Remove the cluster, with its token and its certificate, which is valid for 90 days:
  $COMPOSE down --volumes

END

for overrides in drains bans; do
    if get lb-2 "$overrides" | tr -d ' \n' | grep -qF "\"$overrides\":[{"; then
        echo "Earlier overrides still apply, and may keep devices out. See: $COMPOSE exec lb-2 /tidegate $overrides"
    fi
done
