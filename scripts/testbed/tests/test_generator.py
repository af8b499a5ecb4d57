import itertools
import typing

from ..generator import BEYOND_GRACE_S, BROKER_BACK_S, BROKER_DOWN_S, MARGIN_S, duration_s, generate, hang, is_clear_of, suspend
from ..script import (
    Arrive,
    Check,
    ClientKind,
    KillBroker,
    KillInstance,
    Leave,
    Pause,
    ResumeListener,
    Script,
    SetDrained,
    SetLogins,
    StallBroker,
    StartBroker,
    StartInstance,
    Step,
    SuspendListener,
)

SCRIPTS = [generate(seed, 20) for seed in range(300)]


def lots_with_logins(script: Script) -> list[tuple[Arrive, SetLogins]]:
    """Returns each lot, with how the brokers treat its CONNECTs."""
    lots, logins = [], SetLogins()
    for step in script.steps:
        if isinstance(step, SetLogins):
            logins = step
        elif isinstance(step, Arrive):
            lots.append((step, logins))
    return lots


def test_a_seed_always_gives_the_same_script_and_no_other_seed_does() -> None:
    assert generate(7, 20) == SCRIPTS[7]
    assert len(set(SCRIPTS)) == len(SCRIPTS)


def test_a_longer_script_begins_like_the_shorter_one() -> None:
    shorter = SCRIPTS[7].steps[:-2]
    assert generate(7, 60).steps[: len(shorter)] == shorter


def test_scripts_take_about_the_time_that_was_asked_for() -> None:
    for script in SCRIPTS:
        assert 20 <= duration_s(list(script.steps)) <= 60, script


def test_the_seeds_cover_all_sizes() -> None:
    sizes = {(script.layout.instances, len(script.layout.weights)) for script in SCRIPTS}
    assert sizes == {(instances, brokers) for instances in range(1, 6) for brokers in range(2, 5)}


def test_twenty_seeds_have_every_kind_of_step_and_of_client() -> None:
    steps = [step for script in SCRIPTS[1:21] for step in script.steps]
    assert {type(step) for step in steps} == set(typing.get_args(Step))
    kinds = {(step.kind.has_will, step.kind.talks, step.kind.reads_slowly) for step in steps if isinstance(step, Arrive)}
    assert len(kinds) == 6


def test_fifty_seeds_have_every_kind_of_login_and_layout() -> None:
    scripts = SCRIPTS[1:51]
    logins = [step for script in scripts for step in script.steps if isinstance(step, SetLogins)]
    assert len({(step.is_for_all, step.is_queue) for step in logins if step.seconds}) == 4
    lots = [each for script in scripts for each in lots_with_logins(script)]
    assert {logins.closes_at_wrong_password for lot, logins in lots if lot.kind.has_wrong_password} == {False, True}
    assert {logins.seconds > lot.kind.patience_s for lot, logins in lots} == {False, True}
    assert len({(script.layout.zones is None, len(set(script.layout.weights)) == 1) for script in scripts}) == 4


def test_stalls_and_logins_cover_their_ranges() -> None:
    steps = [step for script in SCRIPTS for step in script.steps]
    stalls_s = [step.seconds for step in steps if isinstance(step, StallBroker)]
    logins_s = [step.seconds for step in steps if isinstance(step, SetLogins) and step.seconds and not step.is_queue]
    assert 1 <= min(stalls_s) < 2 and 28 < max(stalls_s) <= 30
    assert min(logins_s) < 1 and 11 < max(logins_s) <= 12


def test_some_bursts_leave_hundreds_of_slow_logins_at_each_broker() -> None:
    assert any(
        lot.count >= 200 * len(script.layout.weights) and not lot.over_s and logins.seconds > 5
        for script in SCRIPTS[1:51]
        for lot, logins in lots_with_logins(script)
    )


def test_clients_arrive_during_each_stall_both_steadily_and_in_bursts() -> None:
    paces = set()
    for script in SCRIPTS:
        for index, stall in enumerate(script.steps):
            if isinstance(stall, StallBroker):
                during = list(itertools.takewhile(lambda step: not isinstance(step, Check), script.steps[index:]))
                assert sum(step.seconds for step in during if isinstance(step, Pause)) < stall.seconds, script
                paces.add(frozenset(bool(step.over_s) for step in during if isinstance(step, Arrive)))
    assert paces == {frozenset({False}), frozenset({True}), frozenset({False, True})}


def test_no_lot_loses_its_patience_just_when_its_logins_end() -> None:
    for script in SCRIPTS:
        for lot, logins in lots_with_logins(script):
            if logins.is_for_all or lot.kind.is_slow_user:
                longest_s = logins.seconds * (lot.count if logins.is_queue else 1)
                assert abs(longest_s - lot.kind.patience_s) >= MARGIN_S, script


def test_a_burst_is_in_the_middle_of_an_attempt_when_a_stall_ends() -> None:
    kind = ClientKind(patience_s=10.0, retry_s=1.0)
    assert [seconds for seconds in range(1, 15) if not is_clear_of(kind, seconds)] == [10, 11, 12]


def test_every_script_ends_with_quick_logins() -> None:
    for script in SCRIPTS:
        assert [step for step in script.steps if isinstance(step, SetLogins)][-1:] in ([], [SetLogins()]), script


def test_the_fixed_hang_has_fifty_clients_a_second() -> None:
    *_, stall, lot, _ = hang().steps
    assert stall == StallBroker(0, 30.0)
    assert isinstance(lot, Arrive) and (lot.count / lot.over_s, lot.over_s) == (50, 30)


def test_listeners_are_suspended_in_both_ways_and_beyond_the_grace() -> None:
    for scripts in (SCRIPTS[1:51], [suspend()]):
        ways = set()
        for script in scripts:
            for index, suspension in enumerate(script.steps):
                if isinstance(suspension, SuspendListener):
                    during = itertools.takewhile(lambda step: not isinstance(step, Check), script.steps[index:])
                    assert duration_s(list(during)) >= BROKER_DOWN_S + BEYOND_GRACE_S, script
                    ways.add(suspension.is_queue_full)
        assert ways == {False, True}


def test_a_broker_is_always_in_service_and_a_check_always_has_an_instance() -> None:
    for script in SCRIPTS:
        brokers, instances = set(range(len(script.layout.weights))), set(range(script.layout.instances))
        for step in script.steps:
            match step:
                case KillBroker(broker) | SuspendListener(broker) | SetDrained(broker, True):
                    brokers.remove(broker)
                case StartBroker(broker) | ResumeListener(broker) | SetDrained(broker, False):
                    assert broker not in brokers, script
                    brokers.add(broker)
                case StallBroker(broker):
                    assert broker in brokers, script
                case KillInstance(instance):
                    instances.remove(instance)
                case StartInstance(instance):
                    instances.add(instance)
                case Arrive():
                    assert set(step.instances) <= instances, script
                case Check():
                    assert instances, script
            assert brokers, script


def test_chance_does_not_decide_who_leaves_or_when_a_broker_is_back() -> None:
    for script in SCRIPTS:
        for before, step, after in zip(script.steps, script.steps[1:], script.steps[2:], strict=False):
            if isinstance(step, Leave):
                assert isinstance(before, Check) or before == SetLogins(), script
            if isinstance(step, StartBroker | ResumeListener):
                assert after == Pause(BROKER_BACK_S), script


def test_only_the_last_step_is_the_last_check() -> None:
    for script in SCRIPTS:
        assert [step for step in script.steps if isinstance(step, Check) and step.is_last] == [script.steps[-1]]


def test_a_script_prints_a_sentence_for_each_step() -> None:
    for script in SCRIPTS:
        assert len(str(script).splitlines()) == 1 + len(script.steps)
        assert "=" not in str(script)
