import typing
import unittest

from ..generator import BROKER_BACK_S, duration_s, generate
from ..script import Arrive, Check, KillBroker, KillInstance, Leave, Pause, SetDrained, StallBroker, StartBroker, StartInstance, Step

SCRIPTS = [generate(seed, 20) for seed in range(300)]


class GeneratorTest(unittest.TestCase):
    def test_a_seed_always_gives_the_same_script_and_no_other_seed_does(self) -> None:
        self.assertEqual(generate(7, 20), SCRIPTS[7])
        self.assertEqual(len(set(SCRIPTS)), len(SCRIPTS))

    def test_a_longer_script_begins_like_the_shorter_one(self) -> None:
        shorter = SCRIPTS[7].steps[:-2]
        self.assertEqual(generate(7, 60).steps[: len(shorter)], shorter)

    def test_scripts_take_about_the_time_that_was_asked_for(self) -> None:
        for script in SCRIPTS:
            self.assertTrue(20 <= duration_s(list(script.steps)) <= 40, script)

    def test_the_seeds_cover_all_sizes(self) -> None:
        sizes = {(script.layout.instances, len(script.layout.weights)) for script in SCRIPTS}
        self.assertEqual(sizes, {(instances, brokers) for instances in range(1, 6) for brokers in range(2, 5)})

    def test_twenty_seeds_have_every_kind_of_step_and_of_client(self) -> None:
        steps = [step for script in SCRIPTS[1:21] for step in script.steps]
        self.assertEqual({type(step) for step in steps}, set(typing.get_args(Step)))
        kinds = {(step.kind.has_will, step.kind.talks, step.kind.reads_slowly) for step in steps if isinstance(step, Arrive)}
        self.assertEqual(len(kinds), 6)

    def test_a_broker_is_always_in_service_and_a_check_always_has_an_instance(self) -> None:
        for script in SCRIPTS:
            brokers, instances = set(range(len(script.layout.weights))), set(range(script.layout.instances))
            for step in script.steps:
                match step:
                    case KillBroker(broker) | SetDrained(broker, True):
                        brokers.remove(broker)
                    case StartBroker(broker) | SetDrained(broker, False):
                        self.assertNotIn(broker, brokers, script)
                        brokers.add(broker)
                    case StallBroker(broker):
                        self.assertIn(broker, brokers, script)
                    case KillInstance(instance):
                        instances.remove(instance)
                    case StartInstance(instance):
                        instances.add(instance)
                    case Arrive():
                        self.assertLessEqual(set(step.instances), instances, script)
                    case Check():
                        self.assertTrue(instances, script)
                self.assertTrue(brokers, script)

    def test_chance_does_not_decide_who_leaves_or_when_a_broker_is_back(self) -> None:
        for script in SCRIPTS:
            for before, step, after in zip(script.steps, script.steps[1:], script.steps[2:], strict=False):
                if isinstance(step, Leave):
                    self.assertIsInstance(before, Check, script)
                if isinstance(step, StartBroker):
                    self.assertEqual(after, Pause(BROKER_BACK_S), script)

    def test_only_the_last_step_is_the_last_check(self) -> None:
        for script in SCRIPTS:
            self.assertEqual([step for step in script.steps if isinstance(step, Check) and step.is_last], [script.steps[-1]])

    def test_a_script_prints_a_sentence_for_each_step(self) -> None:
        for script in SCRIPTS:
            self.assertEqual(len(str(script).splitlines()), 1 + len(script.steps))
            self.assertNotIn("=", str(script))
