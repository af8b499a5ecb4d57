"""Tests one instance at full size, in an emulated guest with Debian's kernel and its default settings."""

import argparse
import subprocess
import sys
import tempfile
from pathlib import Path

from ..process import SetupError
from ..runs import Verdict
from . import guest
from .plan import CLIENTS_MAX, Plan
from .scenarios import SCENARIOS

CLIENTS = {"day": 100_000, "quiet-and-upgrade": 500_000, "firmware": 5000}


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh large", description=__doc__)
    parser.add_argument("scenario", nargs="?", choices=SCENARIOS, default="day")
    parser.add_argument("--clients", type=positive, metavar="N", help="the size; in firmware, the idle clients")
    balancer = parser.add_mutually_exclusive_group()
    balancer.add_argument("--haproxy", action="store_true", help="run HAProxy in tidegate's place")
    balancer.add_argument("--holds", action="store_true", help="set goodbye.hold, so that no planned close may publish a will")
    parser.add_argument("--shipped-sysctls", action="store_true", help="apply deploy/systemd/90-tidegate.conf")
    parser.add_argument("--quiet-minutes", type=positive, metavar="N", help="default: 10 in the day, else 5")
    parser.add_argument("--tls-percent", type=float, default=1, metavar="N", help="day: the share of clients with TLS (default: 1)")
    parser.add_argument("--stop-rate", type=positive, metavar="N", help="day: closes a second in a stop, instead of the default times")
    for option, default, text in (
        ("--rate", Plan.closes_per_second, "day: closes a second in `empty`"),
        ("--receivers", 1000, "firmware: slow receivers"),
        ("--bytes", Plan.firmware_bytes, "firmware: its size"),
        ("--read-rate", Plan.read_bytes_per_second, "firmware: bytes that a receiver reads in a second"),
        ("--limit-mib", Plan.limit_mib, "firmware: memory.max of the instance"),
        ("--timeout-minutes", 180, "of the host's clock, after which the run has no result"),
    ):
        parser.add_argument(option, type=positive, default=default, metavar="N", help=f"{text} (default: {default})")
    return parser


def _plan(options: argparse.Namespace) -> Plan:
    is_day = options.scenario == "day"
    clients = options.clients or CLIENTS[options.scenario]
    return Plan(
        options.scenario,
        clients,
        is_haproxy=options.haproxy,
        has_shipped_sysctls=options.shipped_sysctls,
        has_holds=options.holds,
        tls_clients=round(clients * options.tls_percent / 100) if is_day else 0,
        quiet_minutes=options.quiet_minutes or (10 if is_day else 5),
        closes_per_second=options.rate,
        stop_rate=options.stop_rate,
        receivers=options.receivers if options.scenario == "firmware" else 0,
        firmware_bytes=options.bytes,
        read_bytes_per_second=options.read_rate,
        limit_mib=options.limit_mib,
    )


def main() -> int:
    parser = _parser()
    options = parser.parse_args()
    if not 0 <= options.tls_percent <= 100:
        parser.error("--tls-percent must be from 0 to 100")
    plan = _plan(options)
    if not 10 <= plan.clients <= CLIENTS_MAX - plan.receivers:
        parser.error(f"the size must be from 10 to {CLIENTS_MAX}, which is what the descriptors of our unit file allow")
    print(
        f"{plan.scenario} with {plan.clients} clients behind {'HAProxy' if plan.is_haproxy else 'tidegate'}{' with holds' if plan.has_holds else ''}"
    )
    try:
        with tempfile.TemporaryDirectory(prefix="testbed-large-") as folder:
            return guest.run(plan, guest.pack(plan, Path(folder)), 60 * options.timeout_minutes)
    except (SetupError, OSError, subprocess.CalledProcessError) as error:
        print(f"no result: {error}")
    except KeyboardInterrupt:
        print("interrupted")
    return Verdict.NO_RESULT


if __name__ == "__main__":
    sys.exit(main())
