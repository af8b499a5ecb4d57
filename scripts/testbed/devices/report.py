"""Prints the results of a run."""

from collections import Counter, defaultdict
from collections.abc import Sequence

from .matrix import Fate, Result
from .pki import ODD_DEVICES
from .servers import Setup
from .settings import GROUPS
from .verdict import EXCEPTIONS, Fault, exception, has_failed, violation

SEEDS_SHOWN = 6
# Some reasons end with long lists of bytes.
REASON_LENGTH_MAX = 130


def print_details(result: Result) -> None:
    print(f"seed {result.combination.seed}: {result.combination}")
    print(f"  {result.lack or 'modern' if result.has_sent_hello else 'no hello'}; {result.chain_bytes} bytes of certificates")
    for setup, outcome in result.outcomes.items():
        words = [outcome.fate, outcome.device_error, outcome.logged_reason and f"log: {outcome.logged_reason}"]
        if outcome.choice:
            group = next((name for name, code in GROUPS.items() if code == outcome.choice.group), "")
            words += [f"TLS {outcome.choice.version}", group, "HelloRetryRequest" * outcome.is_retried, "resumed" * outcome.has_resumed]
        print(f"  {setup:<22} {'; '.join(filter(None, words))}")


def print_summary(results: Sequence[Result]) -> None:
    _print_counts(results)
    excused = [(exception(result), result) for result in results]
    print("\nknown exceptions:")
    for known in EXCEPTIONS:
        own = [result for each, result in excused if each is known]
        print(f"{len(own):>5}  {known.reason}" + f"; {_seeds(own)}" * bool(own))
    failed = [result for result in results if has_failed(result)]
    _print_failures(failed)
    print(f"\n{len(failed)} of {len(results)} combinations failed" + "; to replay one: scripts/testbed.sh devices SEED" * bool(failed))


def _print_counts(results: Sequence[Result]) -> None:
    versions = {result.combination.library.name: result.library_version for result in results}
    print(", ".join(f"{name} ({version})" for name, version in sorted(versions.items())))
    tried = [result for result in results if result.has_sent_hello]
    modern = sum(result.lack is None for result in tried)
    print(f"{modern} modern devices, {len(tried) - modern} old ones, and {len(results) - len(tried)} whose library rejects its settings\n")
    print(f"{'':<22}{''.join(f'{fate:>12}' for fate in Fate)}{'resumed':>12}{'retried':>12}  refused, and HAProxy serves them")
    for setup in results[0].outcomes:
        if setup != Setup.BROKER:
            fates = Counter(result.outcomes[setup].fate for result in tried)
            resumed = sum(result.outcomes[setup].has_resumed for result in tried)
            retried = sum(result.outcomes[setup].is_retried for result in tried)
            behind = sum(result.is_served(Setup.HAPROXY) and not result.is_served(setup) for result in tried)
            print(f"{setup:<22}{''.join(f'{fates[fate]:>12}' for fate in Fate)}{resumed:>12}{retried:>12}{behind:>12}")


def _print_failures(failed: Sequence[Result]) -> None:
    kinds: dict[Fault, dict[str, list[Result]]] = {fault: defaultdict(list) for fault in Fault}
    for result in failed:
        found = violation(result)
        assert found
        reason, certificate = result.outcomes[found.setup].logged_reason or "nothing", result.combination.settings.certificate
        suspect = f" [{certificate}]" if certificate in ODD_DEVICES and "certificate" in reason.lower() else ""
        kinds[found.fault][reason[:REASON_LENGTH_MAX] + suspect].append(result)
    for fault, by_reason in kinds.items():
        if by_reason:
            print(f"\nFAILED: {fault}")
        for reason, results in sorted(by_reason.items(), key=lambda kind: -len(kind[1])):
            libraries = Counter(result.combination.library.name for result in results)
            print(f"{len(results):>5}  log: {reason}")
            print(f"       {', '.join(f'{name}: {count}' for name, count in libraries.most_common())}; {_seeds(results)}")
            _print_example(min(results, key=lambda result: len(str(result.combination))))


def _print_example(result: Result) -> None:
    found = violation(result)
    assert found
    print(f"       seed {result.combination.seed}: {result.combination}")
    if error := result.outcomes[found.setup].device_error:
        print(f"       the device: {error}")


def _seeds(results: Sequence[Result]) -> str:
    return "seeds " + " ".join(str(result.combination.seed) for result in results[:SEEDS_SHOWN]) + " ..." * (len(results) > SEEDS_SHOWN)
