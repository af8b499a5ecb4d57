"""tidegate in front of real EMQX nodes, which are containers of EMQX_IMAGE. `testbed.sh emqx` runs the scenarios with pytest.

A planned close may cost no session and no acknowledged message, and no connected device may end marked as offline. With the defaults, each
close of a device with a will publishes exactly one. With holds it publishes none, and EMQX has to show the device as connected meanwhile.

EMQX itself can lose a message to the devices whose sessions are moving. So tidegate may exceed HAProxy's count by one distinct message in
100 moves, as far as chance explains that, and up to ten devices may miss it. Messages with QoS 0 and those for durable sessions have no
such tolerance. Their tests send nothing between the order to stop and the close, because behind any proxy a close can lose the message that
is in transit.

Summed over the rounds of test_starts, no more right passwords may be denied than behind HAProxy, and no more wrong ones may get in while
the nodes stop. For a short run, leave those 55 starts out with `--ignore scripts/testbed/emqx/test_starts.py`.

nodes            the containers: their start, their API and their faults
balancers        a tier with the files of `init`, and as many HAProxy
devices          Paho and gmqtt clients, and the application that counts their messages and wills
sides            one fleet behind tidegate and one behind HAProxy, and the rule by which the first is worse
tap              a relay before a node's WebSocket port, which notes what the node was sent

test_stand_ins   the answers of the real node, which the stand-ins of the other tests have to give, too
test_settings    guide 5, and the PROXY protocol with certificates
test_moves       `empty`, `level`, shutdown and upgrade, with the defaults and with holds
test_defaults    what holds would cost: the will of a deleted account, queued messages with QoS 0, durable sessions
test_unseen      what EMQX knows of a client and a proxy does not: its tenant and its keep-alive
test_websocket   the last packets before a close frame
test_starts      power cuts, restarts and stops, with right and wrong passwords
test_faults      killed, frozen, split and unreachable nodes
test_compose     both Compose files
test_sides       the tolerances themselves, without a node
"""
