import typing

from ..generator import BROKER_BACK_S, duration_s, generate
from ..script import Arrive, Check, KillBroker, KillInstance, Leave, Pause, SetDrained, StallBroker, StartBroker, StartInstance, Step

SCRIPTS = [generate(seed, 20) for seed in range(300)]


def test_a_seed_always_gives_the_same_script_and_no_other_seed_does():
    assert generate(7, 20) == SCRIPTS[7]
    assert len(set(SCRIPTS)) == len(SCRIPTS)


def test_a_longer_script_begins_like_the_shorter_one():
    shorter = SCRIPTS[7].steps[:-2]
    assert generate(7, 60).steps[: len(shorter)] == shorter


def test_scripts_take_about_the_time_that_was_asked_for():
    for script in SCRIPTS:
        assert 20 <= duration_s(list(script.steps)) <= 40, script


def test_the_seeds_cover_all_sizes():
    sizes = {(script.layout.instances, len(script.layout.weights)) for script in SCRIPTS}
    assert sizes == {(instances, brokers) for instances in range(1, 6) for brokers in range(2, 5)}


def test_twenty_seeds_have_every_kind_of_step_and_of_client():
    steps = [step for script in SCRIPTS[1:21] for step in script.steps]
    assert {type(step) for step in steps} == set(typing.get_args(Step))
    kinds = {(step.kind.has_will, step.kind.talks, step.kind.reads_slowly) for step in steps if isinstance(step, Arrive)}
    assert len(kinds) == 6


def test_a_broker_is_always_in_service_and_a_check_always_has_an_instance():
    for script in SCRIPTS:
        brokers, instances = set(range(len(script.layout.weights))), set(range(script.layout.instances))
        for step in script.steps:
            match step:
                case KillBroker(broker) | SetDrained(broker, True):
                    brokers.remove(broker)
                case StartBroker(broker) | SetDrained(broker, False):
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


def test_chance_does_not_decide_who_leaves_or_when_a_broker_is_back():
    for script in SCRIPTS:
        for before, step, after in zip(script.steps, script.steps[1:], script.steps[2:], strict=False):
            if isinstance(step, Leave):
                assert isinstance(before, Check), script
            if isinstance(step, StartBroker):
                assert after == Pause(BROKER_BACK_S), script


def test_only_the_last_step_is_the_last_check():
    for script in SCRIPTS:
        assert [step for step in script.steps if isinstance(step, Check) and step.is_last] == [script.steps[-1]]


def test_a_script_prints_a_sentence_for_each_step():
    for script in SCRIPTS:
        assert len(str(script).splitlines()) == 1 + len(script.steps)
        assert "=" not in str(script)
