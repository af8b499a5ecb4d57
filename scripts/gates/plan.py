"""The order of the sections. The stages follow each other, and the lanes of a stage run side by side."""

Stage = list[list[str]]


def _stage(*lanes: str) -> Stage:
    return [lane.split() for lane in lanes]


def sections(stages: list[Stage]) -> list[str]:
    return [name for stage in stages for lane in stage for name in lane]


RELEASE = [
    _stage("shipped", "debug releases optimised crates long", "systemd-image build-arm64 oldest fuzz"),
    # The machine's load does not change these results.
    _stage("simulations syscalls", "untimed imports chains deploy guide page"),
    # In real time.
    _stage("instructions packages neighbours timed acceptance compare upgrades outages arm64 compose containers emqx"),
]

WEEKLY = [
    _stage("shipped", "debug releases optimised"),
    # These only compute. The guest of `large` has a clock of its own, and uses one core, as `seeds` does.
    _stage(
        "large firmware", "programs seeds", "simulations properties more-imports more-chains fuzzers advisories dockerfile systemd-image"
    ),
    # Their cgroup comes before all other work, and so would stall a neighbour whenever pods start.
    _stage("kubernetes kubernetes-ipv6"),
    # These mostly wait, and those after them need the cores.
    _stage("names", "incidents libraries split", "everyday soak", "acme"),
    _stage("full-acceptance"),
    _stage("demo devices resumption lookups training compare closes separate more-upgrades"),
    _stage("fairness storm scale distance emqx-starts memory ports flood"),
]
