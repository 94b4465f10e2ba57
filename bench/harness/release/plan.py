"""The steps of a release run. Budgets are in seconds on two slow cores, for all servers and with their setup."""

from dataclasses import dataclass

PODS, EVERYDAY_PODS, FLOOD_PODS, STORED_PODS = 5_000, 2_000, 2_000, 40_000
PROBE_SECONDS = 15
# How long a killed leader stays down.
DOWN_SECONDS = 3


@dataclass(frozen=True)
class Short:
    """A workload in rounds of `seconds`, which is 0 for fixed work. It has the name of a method of `Rounds`."""

    name: str
    budget: float
    seconds: float = 5
    has_epoll: bool = False
    # Whether a run is complete without it.
    is_optional: bool = False


@dataclass(frozen=True)
class Large:
    """A search for the largest cluster that is sustained for `seconds`."""

    name: str
    budget: float
    title: str
    members: int
    seconds: float
    compact_interval: float
    # The default starting sizes of ringd and etcd.
    first_nodes: tuple[int, int]
    is_optional: bool = False


THREE = Large("three", 1560, "Three members, mutual TLS, ten minutes", 3, 600, 120, (20_000, 1_500))
SINGLE = Large("single", 540, "One member, two minutes", 1, 120, 40, (60_000, 3_000))
LARGE = (THREE, SINGLE)
STEPS: tuple[Short | Large, ...] = (
    Short("reads", 100),
    Short("pods", 200, seconds=8, has_epoll=True),
    Short("everyday", 80),
    Short("killed", 60, seconds=DOWN_SECONDS + 1),
    Short("frozen", 55),
    Short("rolling", 80, seconds=7),
    Short("flood", 125),
    Short("store", 120, seconds=0),
    Short("put", 45),
    *LARGE,
    Short("incompressible", 150, seconds=8, is_optional=True),
)
