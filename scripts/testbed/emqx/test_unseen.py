"""EMQX can change what a CONNECT means, without a packet that a proxy sees. The tier has the files of a plain `init`."""

import asyncio
import contextlib
import ctypes
import socket
import struct
import uuid

import pytest

from .. import mqtt
from ..acceptance.bed import eventually
from ..connection import Connection, read_packet
from ..mqtt import Connect, PacketType
from ..stream import Target
from .balancers import PLAIN_PORT
from .nodes import PASSWORD, SAVED_AFTER_S, control
from .sides import report

SO_ATTACH_FILTER, SO_DETACH_FILTER = 26, 27
# The instruction of classic BPF that keeps no byte of a packet.
DROP_ALL = struct.pack("HBBI", 6, 0, 0, 0)


@pytest.fixture
async def sides(cluster, new_sides):
    return await new_sides(cluster, 0, for_emqx=False)


@contextlib.asynccontextmanager
async def changed(cluster, path, change):
    """Changes a part of the cluster's configuration for a while."""
    before = await cluster.api(path)
    await cluster.api(path, "PUT", change(before))
    try:
        yield
    finally:
        await cluster.restore()
        await cluster.api(path, "PUT", before)


async def connect(host, fields):
    return await Connection.open(await Target(host, PLAIN_PORT).open(), fields)


@pytest.mark.cluster
async def test_empty_waits_for_each_user_of_one_client_id(cluster, sides):
    users = [f"{uuid.uuid4().hex[:8]}-{number}" for number in range(60)]
    present = {user: [] for user in users}

    async def device(number, user):
        fields = Connect("sensor", keeps_session=True, password=PASSWORD, user=user)
        while True:
            with contextlib.closing(await connect(sides.tier.hosts[number % 3], fields)) as connection:
                present[user].append(connection.is_session_present)
                async for _ in connection.messages():
                    pass
            await asyncio.sleep(1 + number % 8)

    for user in users:
        await cluster.set_password(user, PASSWORD)
    async with changed(cluster, "configs/global_zone", lambda zone: zone | {"mqtt": zone["mqtt"] | {"use_username_as_clientid": True}}):
        await asyncio.sleep(SAVED_AFTER_S)
        devices = [asyncio.create_task(device(number, user)) for number, user in enumerate(users)]
        await eventually(lambda: all(present.values()))
        node = cluster.nodes[-1]
        moving = [client["clientid"] for client in await cluster.clients() if client["node"] == node.name and client["clientid"] in users]
        output = await sides.tier.command("empty", node.host)
        await control("kill", [node])
        await eventually(lambda: all(len(present[user]) > 1 for user in moving), within_s=60)
        for task in devices:
            task.cancel()
    lost = sum(not present[user][1] for user in moving)
    print(f"{lost} of {len(moving)} moved sessions are lost, after: {output.splitlines()[-1]}", end=" ")
    assert lost == 0 < len(moving)


@contextlib.contextmanager
def asleep(streams):
    """The sockets receive nothing and answer nothing, like a radio that is off."""
    program = ctypes.create_string_buffer(DROP_ALL)
    for stream in streams:
        stream.info("socket").setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(program)))
    yield
    for stream in streams:
        stream.info("socket").setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)


async def test_a_sleeping_device_stays_for_the_keep_alive_that_emqx_has_extended(cluster, sides):
    async def cut_while_asleep(host):
        names = [uuid.uuid4().hex[:12] for _ in range(6)]
        streams = [await Target(host, PLAIN_PORT).open() for _ in names]
        for number, (name, stream) in enumerate(zip(names, streams, strict=True)):
            stream.write(mqtt.connect(Connect(name, keep_alive_s=(10, 30)[number % 2], password=PASSWORD)))
            assert await read_packet(stream) == (PacketType.CONNACK, 0, b"\0\0")
            await eventually(lambda name=name: cluster.api(f"clients/{name}/keepalive", "PUT", {"interval": 1800}))
        with asleep(streams):
            await asyncio.sleep(100)
        connected = {client["clientid"] for client in await cluster.clients()}
        for stream in streams:
            stream.close()
        return len(set(names) - connected)

    ours, theirs = await asyncio.gather(cut_while_asleep(sides.tier.hosts[0]), cut_while_asleep(sides.haproxies.hosts[0]))
    report(f"{ours} of 6 are cut", theirs)
    assert ours == theirs == 0
