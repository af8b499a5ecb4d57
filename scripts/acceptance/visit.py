"""Connects MQTT clients to all targets in parallel, and prints one line per target with the result of each client.

The result is the retained message of the topic `name`, which differs from broker to broker, `served` if there is no such message, or
`refused`. The clients of a target connect one at a time and stay connected until the last one has its result.

It needs only Python's standard library.
"""

import argparse
import asyncio
import os
import ssl
import sys

from mqtt import packet, read_packet, text

# Longer than a busy machine needs for an answer; a balancer that refuses a client closes the connection much sooner.
ANSWER_S = 3


def context(options):
    if not options.ca:
        return None
    made = ssl.create_default_context(cafile=options.ca)
    made.check_hostname = False
    if options.cert:
        made.load_cert_chain(options.cert, options.key)
    return made


async def join(options, reader, writer, client_id):
    writer.write(packet(0x10, text(b"MQTT") + bytes([4, 2, 0, 60]) + text(client_id.encode())))
    kind, body = await read_packet(reader)
    if kind != 0x20 or body[1]:
        return "refused"
    writer.write(packet(0x82, b"\0\1" + text(b"name") + b"\0"))
    await read_packet(reader)
    try:
        _, body = await asyncio.wait_for(read_packet(reader), 0.3)
    except TimeoutError:
        return "served"
    return body[2 + len(b"name") :].decode()


async def visit(options, target, number, kept):
    host, _, port = target.rpartition(":")
    local = (options.source, 0) if options.source else None
    tls = context(options)
    name = options.sni or host if tls else None
    try:
        async with asyncio.timeout(ANSWER_S):
            reader, writer = await asyncio.open_connection(host, int(port), local_addr=local, ssl=tls, server_hostname=name)
            kept.append(writer)
            if options.header:
                writer.write(f"PROXY TCP4 {options.header} 127.0.0.1 1000 1883\r\n".encode())
            if options.garbage:
                writer.write(b"GET / HTTP/1.0\r\n\r\n")
                return "served" if await reader.read(1) else "refused"
            if options.ws:
                # Imported here, because only this option needs the file.
                from framed import Framed

                writer = await Framed.ask(reader, writer, options.ws)
                reader = writer.reader
            return await join(options, reader, writer, f"{os.getpid()}-{target}-{number}")
    except (OSError, EOFError, TimeoutError):
        return "refused"


async def visit_all(options, target):
    kept = []
    results = [await visit(options, target, number, kept) for number in range(options.count)]
    for writer in kept:
        writer.close()
    return " ".join(results)


async def main(options):
    print(*await asyncio.gather(*(visit_all(options, target) for target in options.target)), sep="\n")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("target", nargs="+", help="ADDRESS:PORT")
    parser.add_argument("--count", type=int, default=1)
    parser.add_argument("--garbage", action="store_true", help="send an HTTP request instead of a CONNECT")
    for option in ("source", "ca", "cert", "key", "sni", "ws"):
        parser.add_argument(f"--{option}")
    parser.add_argument("--header", help="address in a PROXY header, version 1")
    sys.exit(asyncio.run(main(parser.parse_args())))
