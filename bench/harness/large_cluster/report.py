"""The results as Markdown: one table per part, with its conditions above it. Pure functions."""

import math
from statistics import fmean

from .. import figures
from ..figures import ROUNDS_MIN, SECONDS_MIN, Figure, Json, digits, markdown_table
from .parts import ETCD, PARTS
from .results import has_enough_rounds
from .search import P99_LIMIT_US, bracket, by_size, is_sustained, ratio_bounds
from .store import PODS_PER_NODE

RUN_TEXTS = {
    "fixed": "Fixed sizes. Each round begins with a compaction, but is too short for memory and disk to level off.",
    "steady": "A steady load.",
    "relist": "Three apiservers list all resources at once, in pages, then watch them. A round lasts at least until "
    "they have caught up.",
    "faulty": "Beside faulty clients.",
    "heartbeats": "Only heartbeats and their watches, without pods.",
}
FAULTY_TITLES = {
    "lists": "lists everything every second",
    "unread_watches": "stops receiving from its watches",
    "unread_socket": "stops reading its socket",
    "large_txns": "writes just below and above the size limit",
    "reconnects": "reconnects in a loop",
}
# A row's title, the dotted path of its figure, and its unit.
RUN_ROWS = (
    ("length of a round", "seconds", "s"),
    ("calls", "rate", "/s"),
    ("watch events", "event_delay.rate", "/s"),
    ("heartbeat p99", "heartbeats.p99_us", "ms"),
    ("event delay p99", "event_delay.p99_us", "ms"),
    ("get or revision probe p99", "gets.p99_us", "ms"),
    ("watches cancelled", "watches_cancelled", ""),
    ("peak RSS", "rss_bytes", "MiB"),
    ("peak data directory", "data_bytes", "MiB"),
    ("server CPU", "server_busy", "%"),
    ("load generator CPU", "client_busy", "%"),
    ("CPU stolen by the hypervisor", "stolen", "%"),
)
RELIST_ROWS = (
    ("keys listed", "relist.keys", ""),
    ("values listed", "relist.bytes", "MiB"),
    ("until the lists end", "relist.list_seconds", "s"),
)
SCALING_ROWS = (
    ("history before the compaction", "planned_seconds", "s"),
    ("on disk, without the WAL", "store_bytes", "MiB"),
    ("restart, to the first read", "restart_seconds", "s"),
    ("backup size", "backup_bytes", "MiB"),
    ("backup", "backup_seconds", "s"),
    ("size in use", "used_bytes", "MiB"),
    ("a new member's catch-up", "catch_up_seconds", "s"),
    ("copying and syncing the store's file, plus the restart", "copy_and_restart_seconds", "s"),
    ("received by the new member", "joiner_received_bytes", "MiB"),
    ("the new member's peak disk space, without the WAL", "joiner_disk_bytes", "MiB"),
    ("a new member's catch-up under load", "loaded_catch_up_seconds", "s"),
    ("heartbeat p99 meanwhile", "catch_up_heartbeat_p99_us", "ms"),
    ("revisions compacted", "compacted_revisions", ""),
    ("compaction", "compaction_seconds", "s"),
    ("peak RSS", "peak_bytes", "MiB"),
    ("the new member's peak RSS", "joiner_peak_bytes", "MiB"),
)


def cell(rounds: list[Json], path: str, unit: str) -> str:
    """A dash unless all rounds ran to their end."""
    return figures.cell([] if any(run.get("aborted") for run in rounds) else rounds, Figure("", path, unit))


def pod_count(run: Json) -> int:
    return int(run.get("pod_count", run["node_count"] * PODS_PER_NODE))


def columns(servers: Json, by_pods: bool = False) -> dict[str, list[Json]]:
    """The rounds of each server and size under their heading, ordered by size."""
    sizes = sorted({run["node_count"] for runs in servers.values() for run in runs})
    return {
        f"{name}, {digits(pod_count(rounds[0]))} pods" if by_pods else f"{name}, {digits(nodes)} nodes": rounds
        for nodes in sizes
        for name, runs in servers.items()
        if (rounds := by_size(runs).get(nodes))
    }


def conditions(results: Json) -> list[str]:
    rows = []
    for invocation in results["invocations"]:
        machine = invocation["machine"]
        commit = machine["commit"][:7] + (" with changes" if machine["changed"] else "")
        hardware = f"{machine['cpu']}, {machine['cores']} cores"
        cores = str(invocation.get("server_cores", 1))
        budget, shape = invocation["memory_budget"], invocation.get("kubernetes", "1.37")
        network = invocation.get("network", "the host's loopback")
        rows.append([f"`{invocation['command']}`", commit, hardware, cores, budget, shape, network])
    measured = [rounds for part in PARTS for rounds in columns(results.get(part, {})).values()]
    warning = f"**Not for publication**: some figures have fewer than {ROUNDS_MIN} rounds of {SECONDS_MIN:g} s."
    return [
        "One member without TLS, and a load generator on the next core or, if none is left, on the member's first. A "
        "figure is the median of its rounds, with their range. CPU use is in % of one core, and latencies count from "
        "the time at which a request was due. A round is *sustained* if the p99 of heartbeats and of the event delay "
        f"are below {P99_LIMIT_US // 1000} ms, no request fails and no watch is cancelled.",
        markdown_table(
            ["command", "commit", "machine", "server cores", "`--memory-budget`", "Kubernetes", "network"], rows
        ),
        *([] if all(map(has_enough_rounds, measured)) else [warning]),
    ]


def sustained_rounds(rounds: list[Json]) -> str:
    return f"{sum(map(is_sustained, rounds))} of {len(rounds)}"


def ratio_text(ours: list[Json], theirs: list[Json]) -> str:
    """The ratio of two capacities as an interval, rounded outwards."""
    lower, upper = ratio_bounds(ours, theirs)
    low = f"{math.floor(lower * 10) / 10:g}" if lower else None
    high = f"{math.ceil(upper * 10) / 10:g}" if upper else None
    if low and high:
        return f"between {low} and {high} times"
    return f"more than {low} times" if low else f"less than {high} times" if high else "unknown"


def capacity_section(servers: Json, source: str) -> list[str]:
    etcd = next((name for name in servers if name.startswith(ETCD)), None)
    rows = []
    for name, runs in servers.items():
        passed, failed = bracket(runs)
        rounds = by_size(runs)
        row = [name, digits(passed) if passed else "none"]
        row.append(
            f"{digits(failed)} ({sustained_rounds(rounds[failed])} rounds sustained)" if failed else "none tried"
        )
        row += [cell(rounds.get(passed or 0, []), f"{kind}.p99_us", "ms") for kind in ("heartbeats", "event_delay")]
        row += [cell(rounds.get(passed or 0, []), field, "%") for field in ("server_busy", "client_busy")]
        if etcd:
            row.append("" if name == etcd else ratio_text(runs, servers[etcd]))
        rows.append(row)
    headings = ["server", "nodes sustained", "nodes not sustained", "heartbeat p99", "event delay p99"]
    headings += ["server CPU", "generator CPU", *([f"limit relative to {etcd}"] if etcd else [])]
    seconds = min(run.get("planned_seconds", run["seconds"]) for runs in servers.values() for run in runs)
    text = (
        f"The limit of each server lies between two {source}. A size is sustained only if all its rounds of "
        f"{seconds:g} s are. Latencies and CPU use are those at the sustained size."
    )
    return [text, markdown_table(headings, rows)]


def runs_section(part: str, servers: Json) -> list[str]:
    measured = columns(servers)
    rows = [["rounds sustained", *map(sustained_rounds, measured.values())]]
    for title, path, unit in (*RUN_ROWS, *(RELIST_ROWS if part == "relist" else ())):
        rows.append([title, *(cell(rounds, path, unit) for rounds in measured.values())])
    aborts = [
        f"No figures for {heading}, because a round was aborted: {reason}."
        for heading, rounds in measured.items()
        if (reason := next((run["aborted"] for run in rounds if run["aborted"]), None))
    ]
    return [RUN_TEXTS[part], markdown_table(["", *measured], rows), *aborts]


def quarter_mean(rounds: list[Json], field: str, quarter: int) -> str:
    def mean(run: Json) -> float | None:
        series = run["series"]
        points = series[len(series) * quarter // 4 : len(series) * (quarter + 1) // 4]
        return fmean(point[field] for point in points) if points else None

    return cell([run | {"mean": mean(run)} for run in rounds], "mean", "MiB")


def quarters_section(servers: Json) -> list[str]:
    rows = [
        [f"{name}: {title}", *(quarter_mean(rounds, field, quarter) for quarter in range(4))]
        for title, field in (("RSS", "rss_bytes"), ("data directory", "data_bytes"))
        for name, rounds in servers.items()
    ]
    text = "The means in each quarter of a steady round. The rounds follow each other on one store."
    return [text, markdown_table(["", "first", "second", "third", "last"], rows)]


def faulty_section(servers: Json) -> list[str]:
    rows = []
    for client, title in FAULTY_TITLES.items():
        for name, rounds in servers.items():
            counts = [cell(rounds, f"faulty.{client}.{field}", "") for field in ("attempts", "succeeded")]
            errors = sorted({f"`{error}`" for run in rounds for error in run["faulty"][client]["errors"]})
            rows.append([title, name, *counts, "; ".join(errors) or "none"])
    text = "The faulty clients. Their other attempts failed, or were still pending at the end."
    return [text, markdown_table(["client", "server", "attempts", "completed", "errors"], rows)]


def scaling_section(servers: Json) -> list[str]:
    measured = columns(servers, by_pods=True)
    rows = [[title, *(cell(rounds, path, unit) for rounds in measured.values())] for title, path, unit in SCALING_ROWS]
    text = "Idle unless stated, with a Node and a Lease for each node's pods. The new member has the generator's core."
    skipped = {f"Not measured: {run['skipped']}." for rounds in measured.values() for run in rounds if "skipped" in run}
    return [text, markdown_table(["", *measured], rows), *sorted(skipped)]


def markdown(results: Json, plot_path: str | None) -> str:
    blocks = conditions(results)
    if "search" in results:
        blocks += capacity_section(results["search"], "steps of the search")
    elif "fixed" in results:
        blocks += capacity_section(results["fixed"], "of the fixed sizes below, or beyond them")
    details = {"steady": quarters_section, "faulty": faulty_section}
    for part in (part for part in RUN_TEXTS if part in results):
        blocks += runs_section(part, results[part])
        blocks += details[part](results[part]) if part in details else []
    if plot_path:
        blocks.append(f"![Latency, memory and disk of the large cluster]({plot_path})")
    blocks += scaling_section(results["scaling"]) if "scaling" in results else []
    blocks += [f"Not measured: {reason}." for reason in results["skipped"]]
    blocks += [f"**Failed**: {failure.splitlines()[0]}" for failure in results["failures"]]
    return "\n\n".join(blocks) + "\n"
