"""The order of the release gate's sections. Those of a lane run one after the other, and the lanes of a stage run side by side."""

from dataclasses import dataclass

Lane = list[str]


@dataclass(frozen=True)
class Plan:
    # What `beside_builds` needs, and what cannot give way to it.
    builds: list[Lane]
    # It runs beside those, and `idle_builds` reuse its libraries.
    shared_build: Lane
    # These follow it, with only the CPU time that the others leave.
    idle_builds: list[Lane]
    beside_builds: Lane
    # These run in the same way once all is built.
    background: list[Lane]
    # Tests in real time that mostly wait, and then those that need the cores.
    waiting: list[Lane]
    one_by_one: Lane

    def sections(self) -> list[str]:
        lanes = (*self.builds, self.shared_build, *self.idle_builds, self.beside_builds, *self.background, *self.waiting, self.one_by_one)
        return [name for lane in lanes for name in lane]


PLAN = Plan(
    builds=[["shipped"], ["dockerfile", "systemd-image"]],
    shared_build=["debug"],
    idle_builds=[["helpers"], ["releases", "build-arm64"]],
    # They mostly wait. Their cgroup comes before all other work, and so stalls a neighbour whenever pods start, which no build minds.
    beside_builds=["kubernetes", "kubernetes-ipv6"],
    # `large` and most of `seeds` use one core each, so they come first. `large` takes as long as all the others.
    background=[["large"], ["advisories", "seeds", "firmware", "conduct", "oldest"]],
    waiting=[
        ["names"],
        ["incidents", "libraries", "older", "split", "fresh-imports", "fresh-chains", "devices", "resumption"],
        ["healthy", "everyday", "soak"],
        ["acme"],
    ],
    one_by_one=[
        *("acceptance", "timed", "demo", "lookups", "properties", "training"),
        *("compare", "closes", "separate", "fairness", "storm", "scale", "distance", "arm64"),
        # Last, because the background does not give way to containers, and disturbs the microseconds that `ports` and `flood` measure.
        *("containers", "compose", "memory", "ports", "flood"),
    ],
)
