import socket

import pytest

from ..emqx_answers import EVACUATES_SINCE, answers_of, differences
from ..emqx_node import EmqxNode


@pytest.mark.parametrize(("version", "can_evacuate"), [((5, 8, 9), False), (EVACUATES_SINCE, True)])
async def test_the_stand_in_gives_the_answers_of_emqx(version, can_evacuate):
    node, listener = EmqxNode("127.0.0.1", "key:secret", can_evacuate), socket.create_server(("127.0.0.1", 0))
    await node.serve_api(listener)
    try:
        assert await differences(*listener.getsockname(), "key:secret", answers_of(version)) == []
    finally:
        node.stop()
