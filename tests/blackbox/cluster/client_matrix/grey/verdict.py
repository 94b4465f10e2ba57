"""What the clients of one cell have suffered, and whether that is worse than on etcd."""

from dataclasses import dataclass

SESSIONS = 6
# An election takes a random time, and writes are sampled twice a second.
GAP_TOLERANCE_SECONDS = 2


@dataclass
class Harms:
    puts: int
    failed_calls: int
    # The most seconds in which the cluster acknowledged no write.
    gap: float
    lost_leases: int
    silent_watches: int
    skipped_events: int
    # Whether all members were ready, and all sessions wrote, after the fault had ended.
    recovered: bool
    # The state of the sick member at the end of the fault.
    state: str
    reports: list[tuple[str, int]]
    logs: str

    def __str__(self) -> str:
        counts = f"{self.puts} puts, {self.failed_calls} failed, gap {self.gap:.1f} s, {self.lost_leases} lost"
        return f"{counts}, {self.silent_watches} silent, {self.state}{'' if self.recovered else ', not recovered'}"


def named(harms: Harms, conditions: dict[str, bool]) -> list[str]:
    always = {"skipped events": harms.skipped_events > 0, "no recovery": not harms.recovered}
    return [name for name, holds in (conditions | always).items() if holds]


def unacceptable(harms: Harms) -> list[str]:
    """The harms beyond a call of each session that is in flight when the fault begins, and another when it is found."""
    streams = {"lost leases": harms.lost_leases > 0, "silent watches": harms.silent_watches > 0}
    return named(harms, {"failed calls": harms.failed_calls > 2 * SESSIONS} | streams)


def excess(harms: Harms, controls: list[Harms]) -> list[str]:
    """The harms that exceed those of every control by more than chance explains."""

    def exceeds(field: str, tolerance: float) -> bool:
        return all(getattr(harms, field) > getattr(control, field) + tolerance for control in controls)

    conditions = {
        "failed calls": exceeds("failed_calls", SESSIONS),
        "gap": exceeds("gap", GAP_TOLERANCE_SECONDS),
        "lost leases": exceeds("lost_leases", 0),
        "silent watches": exceeds("silent_watches", 0),
    }
    return named(harms, conditions)


def table(results: dict[str, tuple[Harms, Harms]]) -> str:
    """A summary, from each cell's first runs on ringd and on etcd."""
    groups: dict[str, list[tuple[Harms, Harms]]] = {}
    for cell, pair in results.items():
        groups.setdefault(cell.replace("+", "-").split("-")[0], []).append(pair)
    lines = [
        "| ringd / etcd | cells | failed calls | longest gap, s | lost leases | silent watches |",
        "|---" * 6 + "|",
    ]
    for group, pairs in groups.items():
        row = [group, str(len(pairs))]
        for field, total in ("failed_calls", sum), ("gap", max), ("lost_leases", sum), ("silent_watches", sum):
            row.append(
                " / ".join(str(round(total(getattr(pair[side], field) for pair in pairs), 1)) for side in (0, 1))
            )
        lines.append(f"| {' | '.join(row)} |")
    return "\n".join(lines)
