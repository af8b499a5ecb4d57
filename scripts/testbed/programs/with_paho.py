"""Sends each message on down/ID back on up/ID. Arguments: ID HOST PORT PROTOCOL_LEVEL [CA_FILE]"""

import sys

from paho.mqtt.client import CallbackAPIVersion, Client

client_id, host, port, level, *ca_file = sys.argv[1:]
client = Client(CallbackAPIVersion.VERSION2, client_id, protocol=int(level))
client.will_set("gone", "x")
if ca_file:
    client.tls_set(*ca_file)
client.on_connect = lambda *_: client.subscribe(f"down/{client_id}")
client.on_message = lambda _client, _context, message: client.publish(f"up/{client_id}", message.payload)
client.connect(host, int(port))
client.loop_forever()
