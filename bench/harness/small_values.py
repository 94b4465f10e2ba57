"""The published tables of small values, from the results of the groups in `scenarios`. Pure functions."""

from . import figures, scenarios, summary
from .figures import OURS, Figure, Json, Runs, Table
from .tables import main_rate

THROUGHPUT = {
    "rate": Figure("calls", "rate", "/s"),
    "event_rate": Figure("events delivered", "event_rate", "/s"),
    "byte_rate": Figure("bytes listed", "byte_rate", "MiB/s"),
}
RESIDENT = Figure("resident memory", "rss_bytes", "MiB")
LOADED = (
    RESIDENT,
    Figure("of that, anonymous", "rss_anonymous_bytes", "MiB"),
    Figure("data directory", "file_bytes", "MiB"),
    Figure("of that, the WAL", "wal_bytes", "MiB"),
    Figure("restart to first read", "restart_seconds", "s"),
    Figure("the same after kill -9", "restart_after_kill_seconds", "s"),
)
# In equal time the servers complete very different numbers of puts, and each put leaves a version behind.
PUTS_DONE = Figure("puts completed, none compacted", "revision_rose", "")


def derived(runs: Runs) -> Runs:
    return {server: [summary.derive(run) for run in each] for server, each in runs.items()}


def scenario_rows(title: str, runs: Runs, servers: list[str], is_paced: bool = False) -> list[list[str]]:
    """At a fixed rate, throughput is the load's and not the server's, so it has no row."""
    runs = derived(runs)
    first = next(run for each in runs.values() for run in each)
    rate = main_rate(first)
    unit = "event" if rate == "event_rate" else "call"
    timed = "get" if title == scenarios.WATCH_GET.title else unit
    shown = [
        *([] if is_paced else [THROUGHPUT[rate]]),
        Figure(f"{timed} p50", "p50_us", "ms"),
        Figure(f"{timed} p99", "p99_us", "ms"),
        Figure(f"CPU per {unit}", "server_cpu_us", "µs"),
    ]
    return figures.rows(title, shown, runs, servers)


def data_set(about: Json) -> str:
    return f"{figures.digits(about['keys'])} keys with values of {figures.digits(about['value_bytes'])} bytes"


def scenario_table(title: str, measured: list[Json], servers: list[str]) -> Table:
    rows = []
    for each in measured:
        offered = f", {figures.digits(each['offered'])}/s offered" if each["offered"] else ""
        rows += scenario_rows(each["title"] + offered, each["runs"], servers, " --rate " in each["command"])
    method = f"{'; '.join(dict.fromkeys(map(data_set, measured)))}. {figures.extent(measured)}."
    return Table(title, method, figures.headings(servers), rows)


def store_table(parts: Json, servers: list[str]) -> Table:
    rows = []
    if loaded := parts.get("loaded"):
        rows += figures.rows(f"{data_set(loaded)}, just loaded", LOADED, loaded["runs"], servers)
    if puts := parts.get(scenarios.PUT.name):
        title = f"{data_set(puts)}, after one round of puts at full load"
        rows += figures.rows(title, (RESIDENT, PUTS_DONE), puts["runs"], servers)
    if kills := parts.get(scenarios.FAILOVER_NAME):
        title = f"Three members, {len(kills['runs'][OURS])} times kill -9 of the leader"
        rows += figures.rows(title, [Figure("time without writes", "seconds", "s")], kills["runs"], servers)
    method = "Memory, disk and restarts are measured on fresh servers in each round."
    return Table("Memory, disk, restart and failover with small values", method, figures.headings(servers), rows)


def sweep_table(sweep: Json, servers: list[str]) -> Table:
    rows = []
    for row in sweep["rows"]:
        title = f"{figures.digits(row['value'])} {sweep['unit']}"
        every = {server: about.get("runs", {}) for server, about in row["servers"].items()}
        for name in dict.fromkeys(name for runs in every.values() for name in runs):
            runs = {server: each.get(name, []) for server, each in every.items()}
            rows += scenario_rows(f"{title}: {name}", runs, servers)
        rows += figures.problem_rows(title, [f"left out: {row['reason']}"] if row.get("reason") else [], servers)
    return Table(sweep["title"], f"{figures.extent([sweep])}.", figures.headings(servers), rows)


def servers_of(parts: Json, reference: str) -> list[str]:
    has_epoll = any(figures.OURS_ON_EPOLL in about["runs"] for about in parts.values())
    return [OURS, *([figures.OURS_ON_EPOLL] if has_epoll else []), reference]


def tables(parts: Json, reference: str) -> list[Table]:
    """`parts` has the results of each workload by name."""
    found = []
    servers = servers_of(parts, reference)
    for stage in scenarios.STAGES:
        if measured := [parts[each.name] for each in stage.scenarios if each.name in parts]:
            found.append(scenario_table(stage.title, measured, servers))
    found.append(store_table(parts, servers))
    found += [sweep_table(parts[name], servers) for each in scenarios.SWEEPS if (name := f"{each.name}-sweep") in parts]
    return [table for table in found if table.rows]
