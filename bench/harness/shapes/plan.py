"""The shapes and the settings. A *cell* is a shape at one size in one setting."""

from dataclasses import dataclass

from ..figures import OURS

USUAL, TENFOLD = 1, 10
SCALES = (USUAL, TENFOLD)
ROUND_TRIP_US = 80_000
# Half of the memory limit in the chart's values.
POD_BUDGET_BYTES = 128 << 20
SLOW_CLIENTS = "stall count=4"


@dataclass(frozen=True)
class Shape:
    name: str
    usual: int
    # Steps of bench/src/shape/step.rs, with N for the size. The CPU time of those before a `|` does not count.
    steps: str
    # Otherwise the measured work is the same at every size.
    is_proportional: bool = True


SHAPES = (
    Shape("keys", 5_000, "put keys=N batch=100; get count=2000"),
    Shape("key-bytes", 400, "put keys=2000 batch=10 padding=N; get count=1000; range"),
    Shape("value-bytes", 100_000, "put keys=40 bytes=N; get count=80"),
    Shape("versions", 500, "put keys=10 batch=10 times=N; get count=N past; compact; range"),
    Shape("transaction-size", 400, "put keys=N batch=N times=5 guarded; get count=5 batch=N"),
    Shape("deletions", 800, "put keys=N batch=100 | delete keys=N; compact; range"),
    Shape("range-deletion", 3_000, "put keys=N batch=100 | delete keys=N batch=N; compact; range"),
    Shape("tombstones", 2_000, "put keys=N batch=100; delete keys=N batch=100 | range limit=1 times=500", False),
    Shape("whole-range", 10_000, "put keys=N batch=100 bytes=300 | range times=3"),
    Shape("sorted-range", 2_000, "put keys=N batch=100 | range sort=key times=3; range sort=modified times=3"),
    Shape("sorted-values", 2_000, "put keys=N batch=100 bytes=300 | range sort=value times=3"),
    Shape("sorted-top", 2_000, "put keys=N batch=100 | range sort=modified limit=1 times=20"),
    Shape("limited-range", 2_000, "put keys=N batch=100 | range limit=100 paged times=3"),
    Shape("counted-range", 2_000, "put keys=N batch=100 | range count-only times=300"),
    Shape("leases", 600, "grant count=N; put keys=N batch=100; revoke; range"),
    Shape("lease-queries", 100, "grant count=N; put keys=N batch=100 | inspect"),
    Shape("keys-on-a-lease", 2_000, "grant; put keys=N batch=100; inspect; revoke; range"),
    Shape("renewals", 250, "connect count=8; grant count=N ttl=10 | renew streams=100 ttl=10"),
    Shape("renewal-burst", 500, "connect count=8; grant count=N | renew streams=64"),
    Shape("watches-on-a-stream", 400, "connect narrow; watch count=N; put bytes=10000"),
    Shape("watches-on-a-connection", 400, "connect narrow; watch count=N streams=N; put bytes=10000"),
    Shape("watches-in-all", 2_000, "connect count=100; watch count=N streams=100 keys=N; put keys=N batch=100"),
    Shape("watches-from-the-past", 200, "put keys=N batch=100 times=5 | watch count=N keys=N past"),
    Shape("connections", 200, "connect count=N; put keys=N; get count=N"),
    Shape("users", 100, "protect | users count=N"),
    Shape("permissions", 50, "put keys=N batch=100 | protect keys=N; login; get count=N"),
    Shape("tokens", 300, "put; protect | login count=N; get count=N"),
    Shape("lock-waiters", 150, "connect count=8; grant count=N | lock times=10"),
)


@dataclass(frozen=True)
class Setting:
    is_distant: bool = False
    is_in_pod: bool = False
    has_slow_clients: bool = False

    @property
    def name(self) -> str:
        return ("follower" if self.is_distant else "leader") + "-pod" * self.is_in_pod + "-slow" * self.has_slow_clients


SETTINGS = (
    Setting(),
    Setting(is_in_pod=True),
    Setting(is_distant=True),
    Setting(is_distant=True, is_in_pod=True, has_slow_clients=True),
)


@dataclass(frozen=True)
class Cell:
    shape: Shape
    setting: Setting
    scale: int

    @property
    def size(self) -> int:
        return self.shape.usual * self.scale

    def run_name(self, server: str) -> str:
        """etcd has no budget, so settings that differ only in it share etcd's run."""
        setting = self.setting.name if server == OURS else self.setting.name.replace("-pod", "")
        return f"{self.shape.name} {self.size} {setting} {server}"

    def steps(self) -> tuple[list[str], list[str]]:
        """Those that prepare, and those that are measured."""
        before, _, measured = self.shape.steps.replace("=N", f"={self.size}").rpartition(" | ")
        slow = [SLOW_CLIENTS] if self.setting.has_slow_clients else []
        return slow + (before.split("; ") if before else []), measured.split("; ")
