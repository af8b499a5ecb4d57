"""A device cannot know which of its last packets tidegate has passed on. A tap before each node shows them."""

import asyncio
from collections import Counter

import pytest

from ..acceptance.bed import eventually
from ..process import SETUP_TIMEOUT_S, until
from ..stream import Target
from .balancers import NETWORK, PLAIN_PORT, InitTier
from .devices import Habits
from .sides import assert_truly_reported, assert_unharmed
from .tap import TAPPED_API_PORT, TAPPED_PORT, Tap

DEVICES = 20
TURNS = 9
# About one report for each batch of a tap.
TALKATIVE = Habits(messages_per_s=10, no_will_every=5, reports_every=1)


@pytest.mark.cluster
async def test_close_frame_loses_no_last_packet(bed, cluster, new_fleet):
    taps = [Tap(node, f"{NETWORK}.{21 + index}") for index, node in enumerate(cluster.nodes)]
    await asyncio.gather(*(tap.start(bed) for tap in taps))
    tier = InitTier(bed, [tap.node for tap in taps], TAPPED_PORT)
    await tier.init()
    tier.speak_websocket()
    tier.edit(lambda text: text + f"health.port = {TAPPED_API_PORT}\n")
    await tier.start()
    await tier.until_ready()
    fleet = new_fleet([Target(host, PLAIN_PORT) for host in tier.hosts], cluster.nodes[0].host, TALKATIVE)
    await fleet.join(DEVICES)
    for turn in range(TURNS):
        host = taps[turn % len(taps)].node.host
        await tier.command("empty", host, "--timeout", "60s")
        await fleet.until_served()
        await tier.command("undrain", host)
        await tier.until_ready()

    def ended():
        return [each for tap in taps for each in tap.recordings if each.has_ended and each.is_mqtt()]

    def lost():
        received = {(topic, payload) for topic, payloads in fleet.inbox.items() for payload in payloads}
        return sum((message.topic, message.payload) not in received for message in sent)

    counts, presence = await fleet.counts(), await fleet.presence()
    recordings = await eventually(ended, lambda found: len(found) == counts.reconnects)
    sent = [message for each in recordings for message in each.messages()]
    await until(lambda: lost() == 0, SETUP_TIMEOUT_S, interval_s=0.5)
    endings = Counter(each.ending() for each in recordings)
    print(f"{lost()} of {len(sent)} messages that reached a node are lost, endings: {dict(endings)}, {counts}, {presence}", end=" ")
    assert lost() == 0 < len(sent)
    assert endings == {"close frame": presence.closes, "DISCONNECT": counts.reconnects - presence.closes}
    assert_unharmed(counts)
    assert_truly_reported(counts, presence)
