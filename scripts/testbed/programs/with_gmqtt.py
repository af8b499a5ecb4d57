"""Sends each message on down/ID back on up/ID. Arguments: ID HOST PORT PROTOCOL_LEVEL [CA_FILE]"""

import asyncio
import ssl
import sys

from gmqtt import Client, Message


async def main(client_id: str, host: str, port: str, level: str, ca_file: str | None = None) -> None:
    client = Client(client_id, will_message=Message("gone", "x"))
    client.on_connect = lambda *_: client.subscribe(f"down/{client_id}")
    client.on_message = lambda _client, _topic, payload, *_: client.publish(f"up/{client_id}", payload)
    await client.connect(host, int(port), ssl=ssl.create_default_context(cafile=ca_file) if ca_file else False, version=int(level))
    await asyncio.Event().wait()


asyncio.run(main(*sys.argv[1:]))
