"""tidegate in front of real EMQX nodes, which are containers of EMQX_IMAGE. `testbed.sh emqx` runs the scenarios with pytest.

nodes            the containers: their start, their API and their faults
balancers        a tier with the files of `init --emqx`, and as many HAProxy
devices          Paho and gmqtt clients, and the application that counts their messages and wills
sides            one fleet behind tidegate and one behind HAProxy, and the rule by which the first is worse
tap              a relay before a node's WebSocket port, which notes what the node was sent

test_stand_ins   the answers of the real node, which the stand-ins of the other tests have to give, too
test_settings    guide 5, and the PROXY protocol with certificates
test_moves       `empty`, `level`, shutdown and upgrade, with the defaults and with holds
test_defaults    what holds would cost: the will of a deleted account, queued messages with QoS 0, durable sessions
test_websocket   the last packets before a close frame
test_starts      power cuts, restarts and stops, with right and wrong passwords
test_faults      killed, frozen, split and unreachable nodes
test_compose     both Compose files
test_sides       the tolerances themselves, without a node
"""
