"""The results as Markdown: one table per part, with its conditions above it. Pure functions."""

import re
from statistics import fmean

from ..machine import Failure
from ..objects import Json, shown
from .parts import PARTS, PHASES
from .search import P99_LIMIT_US, bracket, is_sustained

BEGIN_MARK = "<!-- large-cluster: written by scripts/large-cluster --update-perf -->"
END_MARK = "<!-- end of large-cluster -->"
RUN_TITLES = {
    "steady": "steady",
    "relist": "apiservers list again",
    "faulty": "with faulty clients",
    "heartbeats": "heartbeats only",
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
    ("nodes", "node_count", ""),
    ("pods", "pod_count", ""),
    ("measured", "seconds", "s"),
    ("calls", "rate", "/s"),
    ("watch events", "event_delay.rate", "/s"),
    ("heartbeat p99", "heartbeats.p99_us", "ms"),
    ("event delay p99", "event_delay.p99_us", "ms"),
    ("get p99", "gets.p99_us", "ms"),
    ("watches cancelled", "watches_cancelled", ""),
    ("peak RSS", "rss_bytes", "MiB"),
    ("peak data directory", "data_bytes", "MiB"),
    ("server CPU", "server_busy", "%"),
    ("load generator CPU", "client_busy", "%"),
    ("CPU stolen by the hypervisor", "stolen", "%"),
)
SCALING_ROWS = (
    ("on disk, without the WAL", "store_bytes", "MiB"),
    ("restart, to the first read", "restart_seconds", "s"),
    ("backup size", "backup_bytes", "MiB"),
    ("backup", "backup_seconds", "s"),
    ("a new member's catch-up", "catch_up_seconds", "s"),
    ("revisions compacted", "compacted_revisions", ""),
    ("compaction", "compaction_seconds", "s"),
    ("peak RSS", "peak_bytes", "MiB"),
    ("the new member's peak RSS", "joiner_peak_bytes", "MiB"),
)


def merged(runs: list[Json]) -> Json:
    """Several results as one. Of a part, a searched server or a store size, the last measurement counts."""
    result: Json = {"invocations": [], "failures": [], "skipped": []}
    for run in runs:
        for field in ("invocations", "failures", "skipped"):
            result[field] += run[field]
        for part in (part for part in PARTS if part in run):
            result[part] = {**result.get(part, {}), **run[part]} if part in ("search", "scaling") else run[part]
    return result


def cell(run: Json, path: str, unit: str) -> str:
    *parents, field = path.split(".")
    for parent in parents:
        run = run.get(parent, {})
    return shown(run.get(field), unit)


def table(headings: list[str], rows: list[list[str]]) -> str:
    lines = ["| " + " | ".join(text.replace("|", "/") for text in row) + " |" for row in [headings, *rows]]
    return "\n".join([lines[0], "|---" * len(headings) + "|", *lines[1:]])


def conditions(results: Json) -> list[str]:
    rows = []
    for invocation in results["invocations"]:
        machine = invocation["machine"]
        commit = machine["commit"][:7] + (" with changes" if machine["changed"] else "")
        hardware = f"{machine['cpu']}, {machine['cores']} cores"
        cores = str(invocation.get("server_cores", 1))
        rows.append([f"`{invocation['command']}`", commit, hardware, cores, invocation["memory_budget"]])
    return [
        "One member, and a load generator on the next core or, if none is left, on the member's first. CPU use is in % "
        "of one core. A load is *sustained* if the p99 of heartbeats and of the "
        f"event delay are below {P99_LIMIT_US // 1000} ms, no request fails and no watch is cancelled.",
        table(["command", "commit", "machine", "server cores", "`--memory-budget`"], rows),
    ]


def search_section(searches: Json) -> list[str]:
    rows = []
    for name, steps in searches.items():
        passed, failed = bracket(steps)
        run: Json = next((step for step in steps if step["node_count"] == passed), {})
        figures = [cell(run, f"{latency}.p99_us", "ms") for latency in ("heartbeats", "event_delay")]
        busy = [cell(run, field, "%") for field in ("server_busy", "client_busy")]
        rows.append([name, shown(passed, ""), *figures, *busy, shown(failed, "")])
    headings = ["server", "nodes sustained", "heartbeat p99", "event delay p99", "server CPU", "generator CPU"]
    seconds = max((step["seconds"] for steps in searches.values() for step in steps), default=0)
    text = f"The largest cluster, in steps of {seconds:g} s that each begin with a compaction."
    ours, _ = bracket(searches.get("ringd", []))
    for name, steps in searches.items():
        theirs, their_limit = bracket(steps)
        # Without a failed step, the other server's capacity is unknown.
        if name != "ringd" and ours and theirs and their_limit:
            text += f" ringd sustains {ours / theirs:.1f} times the nodes of {name}."
    return [text, table([*headings, "nodes not sustained"], rows)]


def runs_section(runs: dict[str, Json]) -> list[str]:
    rows = [[title, *(cell(run, path, unit) for run in runs.values())] for title, path, unit in RUN_ROWS]
    rows.append(["sustained", *("yes" if is_sustained(run) else "NO" for run in runs.values())])
    text = "ringd at a fixed number of nodes. Latencies count from the time at which a request was due."
    aborts = [
        f"The run *{RUN_TITLES[name]}* was aborted: {run['aborted']}." for name, run in runs.items() if run["aborted"]
    ]
    return [text, table(["", *(RUN_TITLES[name] for name in runs)], rows), *aborts]


def quarters_section(run: Json) -> list[str]:
    series = run["series"]
    quarters = [series[len(series) * index // 4 : len(series) * (index + 1) // 4] for index in range(4)]
    rows = [
        [title, *(shown(fmean(point[field] for point in part) if part else None, "MiB") for part in quarters)]
        for title, field in (("RSS", "rss_bytes"), ("data directory", "data_bytes"))
    ]
    return ["The means in each quarter of the steady run.", table(["", "first", "second", "third", "last"], rows)]


def relist_section(run: Json) -> list[str]:
    figures = (
        ("keys listed", "keys", ""),
        ("values listed", "bytes", "MiB"),
        ("until the lists end", "list_seconds", "s"),
    )
    row = [cell(run.get("relist", {}), path, unit) for _, path, unit in figures]
    text = "Three apiservers list all resources at once, in pages, then watch them. The run ends when they catch up."
    return [text, table([title for title, _, _ in figures], [row])]


def faulty_section(run: Json) -> list[str]:
    rows = []
    for name, title in FAULTY_TITLES.items():
        client = run["faulty"][name]
        errors = "; ".join(f"{count} × `{error}`" for error, count in client["errors"].items())
        rows.append([title, cell(client, "attempts", ""), cell(client, "succeeded", ""), errors or "none"])
    text = "The faulty clients. Their other attempts were still pending at the end."
    return [text, table(["client", "attempts", "completed", "errors"], rows)]


def scaling_section(sizes: Json) -> list[str]:
    runs = sorted(sizes.values(), key=lambda run: run["pods"])
    rows = [[title, *(cell(run, path, unit) for run in runs)] for title, path, unit in SCALING_ROWS]
    text = (
        "ringd without load, with a Node and a Lease for every four pods. The compaction removes "
        f"{runs[-1]['history_seconds']:g} s of that cluster's writes. The new member has the generator's core."
    )
    skipped = [f"Not measured: {run['skipped']}." for run in runs if "skipped" in run]
    return [text, table(["", *(f"{shown(run['pods'], '')} pods" for run in runs)], rows), *skipped]


def markdown(results: Json, plot_path: str | None) -> str:
    blocks = conditions(results)
    if "search" in results:
        blocks += search_section(results["search"])
    if runs := {name: results[name] for name in (*PHASES, "heartbeats") if name in results}:
        blocks += runs_section(runs)
    if plot_path:
        blocks.append(f"![Latency, memory and disk of the large cluster]({plot_path})")
    sections = {
        "steady": quarters_section,
        "relist": relist_section,
        "faulty": faulty_section,
        "scaling": scaling_section,
    }
    for part, section in sections.items():
        blocks += section(results[part]) if part in results else []
    blocks += [f"Not measured: {reason}." for reason in results["skipped"]]
    blocks += [f"**Failed**: {failure.splitlines()[0]}" for failure in results["failures"]]
    return "\n\n".join(blocks) + "\n"


def with_section(perf: str, section: str) -> str:
    """The text of PERF.md with a new section between the marks."""
    pattern = f"{re.escape(BEGIN_MARK)}.*?{re.escape(END_MARK)}"
    text, count = re.subn(pattern, lambda _: f"{BEGIN_MARK}\n\n{section}\n{END_MARK}", perf, flags=re.DOTALL)
    if count != 1:
        raise Failure(f"PERF.md needs one section between these lines:\n{BEGIN_MARK}\n{END_MARK}")
    return text
