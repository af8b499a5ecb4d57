"""The answers that an upgrade, or chance, may change. All others have to be equal."""

import functools
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

# Patterns of the paths that `facts` gives, such as "/lb-0/pools/pools/main/endpoints/127.0.3.1:1883/state".
IGNORED = {
    "times": r"(_ms|_s|_micros\w*|/timestamp|/time)$|_seconds",
    "the ids of processes and connections": r"/(generation|snapshot|pid|serial_of_connection)$",
    "the process": r"/metrics/(process_|tidegate_(memory|buffers|worker|open_fds|log_))",
    "probes and gossip": r"/metrics/tidegate_(probe|health|cluster_(?!members)|gossip|dns)",
    "whether the probes of this process have seen a broker up": r"/problems/broker_down/(level|advice)$",
    "problems that count the events of the last seconds": r"/problems/clients_refused/",
    "the rule of a connection that has moved, if a reload has removed its own": r'/tidegate_rule_clients\{listener="tcp"',
    "jobs that have closed all their clients, and only wait": r"/(jobs|closing)/(empty|removed_pool)/",
    "the old processes themselves": r"old_process",
}
is_ignored = functools.cache(re.compile("|".join(IGNORED.values())).search)

# An element of a list that has none of these is compared as a whole.
NAMING_KEYS = ("client_id", "cause", "address", "name", "id", "member")

# Parts of texts.
PORT_OF_CLIENT = re.compile(r"(?<=127\.1\.0\.\d):\d+")
SPAN = re.compile(r"\b\d+(\.\d+)? ?m?s\b")
# They depend on how soon gossip has brought the others' counts.
COUNTS_AT_PICK = re.compile(r"\d+ connections? there, [\d.]+ on average")
IGNORED_TEXT = re.compile("|".join(part.pattern for part in (PORT_OF_CLIENT, SPAN, COUNTS_AT_PICK)))


def facts(value: Any, path: str = "") -> Iterator[str]:
    """Yields a line for each value that is compared. The order in a list does not count."""
    if isinstance(value, dict):
        for key, inner in value.items():
            if not is_ignored(f"{path}/{key}"):
                yield from facts(inner, f"{path}/{key}")
    elif isinstance(value, list):
        for element in value:
            if isinstance(element, dict) and (names := [element[key] for key in NAMING_KEYS if element.get(key)]):
                yield from facts(element, f"{path}/{PORT_OF_CLIENT.sub('', str(names[0]))}")
            else:
                yield f"{path}: [{', '.join(sorted(fact.removeprefix(path) for fact in facts(element, path)))}]"
    # A counter that is missing has counted nothing.
    elif value != 0 or "/metrics/" not in path:
        yield f"{path} = {IGNORED_TEXT.sub('', value) if isinstance(value, str) else value}"


def compared(answers: Any, removed: set[str]) -> Counter[str]:
    """`removed`: the pools, brokers and rules that a reload has removed.

    A counter of theirs may begin again at any time. A removed pool with held wills is part of its member's fingerprint until an upgrade.
    """
    ignored = ("/config_fingerprint",) if 'pool="spare"' in removed else ()
    return Counter(
        fact
        for fact in facts(answers)
        if not ("_total" in fact and any(name in fact for name in removed))
        and not ("/members/" in fact and fact.partition(" = ")[0].endswith(ignored))
    )


def differences(reference: Counter[str], upgraded: Counter[str]) -> list[str]:
    lines = [(fact, "without upgrades") for fact in reference - upgraded] + [(fact, "with upgrades") for fact in upgraded - reference]
    return [f"{side:17} {fact}" for fact, side in sorted(lines)]
