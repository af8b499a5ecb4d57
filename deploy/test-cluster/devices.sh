# shellcheck shell=sh
# Six devices, which connect to the name of the tier, register a will, and publish every other second.

# shellcheck source=deploy/test-cluster/addresses.sh
. /config/addresses.sh

# device NUMBER
device() {
    while true; do
        # The C library would sort the addresses in the same way for all devices in this container, and so send all to one instance.
        address=$(addresses tidegate | awk -v number="$1" '{ all[NR - 1] = $0 } END { print NR ? all[number % NR] : "tidegate" }')
        echo "device-$1 connects to tidegate at $address"
        # It exits when its connection is lost, so the name is looked up again.
        mosquitto_pub --quiet -h "$address" -i "device-$1" --keepalive 10 --will-topic "wills/device-$1" --will-payload offline \
            -t "devices/device-$1" -m online --repeat 1000000 --repeat-delay 2
        echo "device-$1 is disconnected"
        sleep 1
    done
}

for number in 1 2 3 4 5 6; do
    device "$number" &
done
wait
