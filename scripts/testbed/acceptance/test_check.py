"""`tidegate check` names the file, the key and a remedy for the usual mistakes. tests/fixtures/config has more, with the full output."""

import tempfile
from pathlib import Path

import pytest

from ..instance import binary
from ..process import call
from .bed import REPOSITORY

TLS = REPOSITORY / "tests/fixtures/tls"
GOOD = """\
[[listeners]]
name = "mqtt"
bind = "127.0.0.1:1883"
protocol = "mqtt"
pool = "brokers"
[pools.brokers]
endpoints = ["127.0.0.11:1883"]
"""


def in_listener(line):
    return GOOD.replace('pool = "', f'{line}\npool = "')


def with_tls(cert, key, more=""):
    return in_listener(f'tls = {{ cert = "{TLS / cert}", key = "{TLS / key}"{more} }}')


# By name: a configuration, and what the output has to contain.
MISTAKES = {
    "syntax": (GOOD.replace("[[listeners]]", "[[listeners]"), "lb.toml:1"),
    "unquoted": (in_listener("join_timeout = 20s"), "lb.toml:5", "invalid TOML", "quoted"),
    "typographic quotes": (GOOD.replace('"mqtt"', "“mqtt”", 1), "invalid TOML"),
    "yaml": ('listeners:\n  - bind: "127.0.0.1:1883"\n', "lb.toml:1", "invalid TOML"),
    "unknown key": (GOOD + 'healt = { probe = "tcp" }', "pools.brokers.healt", "health"),
    "unknown table": (GOOD + '[clutser]\nbind = "127.0.0.1:1"', "clutser", "cluster"),
    "other table": (in_listener("workers = 2"), "listeners[0].workers", "[instance]"),
    "duplicate table": (GOOD + '[pools.brokers]\npolicy = "round-robin"', "lb.toml:8", "duplicate key"),
    "no unit": (GOOD + "connect_timeout = 5", "pools.brokers.connect_timeout", '"5s"'),
    "bad duration": (GOOD + 'health = { interval = "2 parsecs" }', "pools.brokers.health.interval", "2 parsecs"),
    "out of range": (GOOD + "health = { rise = 0 }", "pools.brokers.health.rise", "0", "1", "100"),
    "wrong type": (GOOD + 'max_connections = "many"', "pools.brokers.max_connections", "many"),
    "quoted number": (in_listener('backlog = "4096"'), "listeners[0].backlog", "write 4096, without quotes"),
    "unquoted word": (with_tls("server.crt", "server.key", ", min_version = 1.2"), "min_version", 'write "1.2"'),
    "wrong word": (GOOD + 'policy = "least-conections"', "pools.brokers.policy", "least-conections", "least-connections"),
    "bad address": (GOOD.replace("127.0.0.11", "127.0.0.999"), "pools.brokers.endpoints", "127.0.0.999:1883"),
    "no such pool": (GOOD.replace('"brokers"', '"broker"'), "listeners", "pool", "broker", "brokers"),
    "no source": (GOOD.partition("endpoints")[0] + 'policy = "round-robin"', "pools.brokers", "discover", "endpoints"),
    "no variable": (GOOD.replace("127.0.0.11", "${NOT_SET}"), "pools.brokers.endpoints[0]", "NOT_SET is not set"),
    "overlap": (GOOD + '[[listeners]]\nname = "all"\nbind = "0.0.0.0:1883"', "listeners[1].bind", "listeners[0].bind of line 3"),
    "overlap with admin": (GOOD + '[admin]\nbind = "127.0.0.1:1883"', "admin.bind", "listeners[0].bind of line 3"),
    "loop": (GOOD.replace("127.0.0.11", "127.0.0.1"), "pools.brokers.endpoints[0]", "listeners[0].bind of line 3", "in a loop"),
    "joined certificates": (with_tls("joined.crt", "server.key"), "listeners[0].tls.cert", "joined.crt, line 1", "line break"),
    "DER": (with_tls("server.der", "server.key"), "listeners[0].tls.cert", "no PEM section", "DER"),
    "swapped": (with_tls("server.key", "server.crt"), "listeners[0].tls.cert", "swapped"),
    "encrypted key": (with_tls("server.crt", "encrypted-sec1.key"), "listeners[0].tls.key", "encrypted", "openssl pkey"),
    "weak key": (with_tls("rsa1024.crt", "rsa1024.key"), "listeners[0].tls.key", "RSA of 1024 bits, below 2048"),
    "other curve": (with_tls("secp256k1.crt", "secp256k1.key"), "listeners[0].tls.key", "secp256k1"),
    "no pair": (with_tls("server.crt", "ed25519.key"), "listeners[0].tls.key", "does not match", "server.crt, line 1"),
    "cut CA": (
        with_tls("server.crt", "server.key", f', client_ca = "{TLS}/two-cas-cut.crt"'),
        "listeners[0].tls.client_ca",
        "two-cas-cut.crt, line 11",
        "cut off",
    ),
}
WARNINGS = {
    "expired": (with_tls("expired.crt", "expired.key"), "CN=expired.example", "expired on 2021-04-01", "1 certificate:"),
    "commented out": (with_tls("server.crt", "server.key", f', client_ca = "{TLS}/two-cas-commented.crt"'), "line 11", "commented out"),
    "all addresses": (GOOD.replace("127.0.0.1:", "0.0.0.0:"), "pools.brokers.endpoints[0]", "in a loop"),
    "no time": (in_listener('join_timeout = "1s"'), "listeners[0].join_timeout", "pools.brokers.connect_timeout"),
    "too many": (GOOD + "[limits]\nmax_connections = 50000000", "limits.max_connections", "ulimit"),
    "readable token": (GOOD + '[admin]\ntoken_file = "admin.token"', "admin.token_file", "chmod 0640"),
}


async def assert_check(exit_code, text, *words):
    # Not in a folder of pytest, which is closed to other users: there, no file is readable by all.
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        folder.chmod(0o755)
        (folder / "admin.token").write_text("secret\n")
        (folder / "admin.token").chmod(0o644)
        (folder / "lb.toml").write_text(text)
        result = await call(binary(), "check", "-c", str(folder / "lb.toml"))
    print(output := result.stdout + result.stderr)
    assert result.returncode == exit_code
    assert [word for word in ("lb.toml", *words) if word not in output] == []


async def test_the_file_that_the_others_are_made_from_is_good():
    await assert_check(0, GOOD, ": ok: ")


@pytest.mark.parametrize("name", MISTAKES)
async def test_one_mistake_is_one_message(name):
    await assert_check(64, *MISTAKES[name], "1 error in")


async def test_all_mistakes_are_reported_at_once():
    text = with_tls("missing.crt", "encrypted.key") + 'policy = "fair"\nhealth = { rise = 0, intervall = "1s" }\n[admin]\nbind = "here"'
    keys = ["listeners[0].tls.cert", "listeners[0].tls.key", "pools.brokers.policy", "pools.brokers.health.rise", "intervall", "admin.bind"]
    await assert_check(64, text, "6 errors in", "missing.crt", "encrypted", *keys)


@pytest.mark.parametrize("name", WARNINGS)
async def test_a_doubtful_file_is_valid_with_a_warning(name):
    await assert_check(0, *WARNINGS[name], "warning: ", ": ok: ")
