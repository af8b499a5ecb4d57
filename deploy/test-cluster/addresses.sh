# shellcheck shell=sh
# Sourced by the scripts beside it, which run in the image of mosquitto with the tools of BusyBox.

# addresses NAME: prints the IPv4 addresses of a name, sorted. The lines before "Name:" are about the DNS server.
addresses() { nslookup -type=a "$1." 2>/dev/null | sed -n '/^Name:/,$s/^Address: *//p' | sort; }

# The first process of a container ignores the signals for which it has no handler.
trap 'exit 0' TERM INT
