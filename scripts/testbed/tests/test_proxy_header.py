"""The acceptance tests judge tidegate's headers with this reader, so it has to find what is wrong."""

import asyncio

import pytest

from ..proxy_header import SIGNATURE, ProxyHeader, read_header
from ..stream import Stream

ADDRESSES = bytes([192, 0, 2, 1, 192, 0, 2, 2]) + (4000).to_bytes(2) + (1883).to_bytes(2)


def read(data):
    async def from_stream():
        reader = asyncio.StreamReader()
        reader.feed_data(data)
        reader.feed_eof()
        return await read_header(Stream(reader, None))

    return asyncio.run(from_stream())


def v2(body, command=b"\x21"):
    return SIGNATURE + command + b"\x11" + len(body).to_bytes(2) + body


def test_both_versions_give_the_source():
    assert read(b"PROXY TCP4 192.0.2.1 192.0.2.2 4000 1883\r\n") == ProxyHeader(1, "PROXY", "TCP4", ("192.0.2.1", 4000))
    assert read(v2(ADDRESSES)) == ProxyHeader(2, "PROXY", "TCP4", ("192.0.2.1", 4000))


def test_the_tlvs_inside_of_ssl_are_read():
    header = read(v2(ADDRESSES + b"\x20\x00\x0d\x05\x00\x00\x00\x01\x22\x00\x05meter" + b"\x01\x00\x04mqtt"))
    assert header.tlvs == {"ssl": {"client": 5, "verify": 1, "cn": "meter"}, "alpn": "mqtt"}


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"PROXY TCP6 192.0.2.1 192.0.2.2 4000 1883\r\n", id="wrong family"),
        pytest.param(b"PROXY TCP4 192.0.2.1 192.0.2.2 4000\r\n", id="missing port"),
        pytest.param(b"PROXY " + b"x" * 200, id="no end of the line"),
        pytest.param(v2(ADDRESSES, command=b"\x22"), id="unknown command"),
        pytest.param(v2(ADDRESSES[:-1]), id="short addresses"),
        pytest.param(v2(ADDRESSES + b"\x01\x00"), id="half a TLV"),
        pytest.param(v2(ADDRESSES + b"\x01\x00\x05mqtt"), id="a TLV beyond the end"),
        pytest.param(v2(ADDRESSES + b"\x01\x00\x04mqtt" * 2), id="a TLV twice"),
        pytest.param(v2(ADDRESSES + b"\x20\x00\x01\x01"), id="SSL without its fields"),
    ],
)
def test_a_header_that_breaks_the_specification_is_an_error(data):
    with pytest.raises(ValueError):
        read(data)
