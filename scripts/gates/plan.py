"""The order of the release gate's sections. The stages follow each other, and the lanes of a stage run side by side."""

Stage = list[list[str]]


def _stage(*lanes: str) -> Stage:
    return [lane.split() for lane in lanes]


def sections(stages: list[Stage]) -> list[str]:
    return [name for stage in stages for lane in stage for name in lane]


BUILDS = _stage("shipped", "debug helpers")
# The machine's load does not change these results. The guest of `large` has a clock of its own, and uses one core, as `seeds` does.
COMPUTING = _stage(
    "large firmware",
    "programs seeds",
    "conduct properties releases more-imports more-chains build-arm64 oldest advisories dockerfile systemd-image",
)
REAL_TIME = [
    # Their cgroup comes before all other work, and so would stall a neighbour whenever pods start.
    _stage("kubernetes kubernetes-ipv6"),
    # These mostly wait, and those after them need the cores.
    _stage("names", "incidents libraries split", "everyday soak", "acme outages"),
    _stage("acceptance timed demo devices resumption lookups training compare closes separate fairness storm scale distance arm64"),
    _stage("containers compose emqx memory ports flood"),
]
GATE = [BUILDS, COMPUTING, *REAL_TIME]
# The sections that take their seeds from SEED.
SEARCH = [BUILDS, _stage("seeds", "conduct properties more-imports more-chains"), _stage("soak devices lookups compare closes separate")]
