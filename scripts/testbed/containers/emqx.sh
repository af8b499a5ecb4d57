#!/bin/sh
# The command `emqx` of the stand-in. Like EMQX, it keeps its database in a directory with the node's name, which by default has its address.
[ "$1" = foreground ] || exit 0
mkdir -p "/opt/emqx/data/mnesia/${EMQX_NAME:-emqx}@${EMQX_HOST:-$(hostname -i)}" || exit
exec haproxy -W -f /opt/emqx/etc/emqx.cfg
