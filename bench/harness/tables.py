"""The figures of one run, as text for the terminal and as Markdown."""

from . import apiserver, everyday, leader_faults, neighbours, objects, summary
from .scenarios import METRICS, OF_SOME


def number(value, digits=3):
    """Thin: three digits that count, thousands apart."""
    if value is None:
        return "–"
    if value == 0:
        return "0"
    if abs(value) >= 1000:
        return f"{value:,.0f}".replace(",", " ")
    return f"{value:.{digits}g}"


def scaled(value, unit):
    """A figure with its unit: bytes as MiB, µs as ms or s when there are many."""
    if value is None:
        return "–"
    if unit == "B/s":
        return f"{number(value / 2**20)} MiB/s"
    if unit == "B":
        return f"{number(value / 2**20)} MiB"
    if unit == "µs" and value >= 1e6:
        return f"{number(value / 1e6)} s"
    if unit == "µs" and value >= 1e4:
        return f"{number(value / 1e3)} ms"
    if unit == "/s":
        return f"{number(value)}/s"
    return f"{number(value)} {unit}"


def show(value, metric):
    return scaled(value, METRICS[metric][1])


def main_rate(run):
    """What a scenario's throughput is best counted in."""
    return next((key for key in ("event_rate", "byte_rate") if run.get(key) and is_telling(run, key)), "rate")


def is_telling(run, key):
    # Every answer has bytes; only those of lists are what the call is for.
    return key == "event_rate" or run["byte_rate"] > 4096 * run["rate"]


def columns(run):
    rate = main_rate(run)
    shown = [show(run.get(rate), rate)]
    shown += [show(run.get(key), key) for key in ("p50_us", "p90_us", "p99_us", "p999_us", "server_cpu_us")]
    return [*shown, f"{run['client_busy']:.0%}" if "client_busy" in run else "–"]


# The load's core: where it is busy all the time, a server might have done more.
HEADINGS = ["throughput", "p50", "p90", "p99", "p99.9", "server CPU per call", "load busy"]


def rows(results):
    """Of all measured scenarios: title, server, columns."""
    found = []
    measured = summary.figures(results)
    for scenario in results["scenarios"]:
        for server, run in measured.get(scenario["name"], {}).items():
            found.append([scenario["title"], server, *columns(run)])
    return found


MORE_HEADINGS = ["work", "figure", "server", "value"]


def more_rows(results):
    """What only some kinds of work have: title, figure, server, value."""
    found, measured = [], summary.figures(results)
    for scenario in results["scenarios"]:
        runs = measured.get(scenario["name"], {})
        for metric in OF_SOME:
            told = [(server, show(run[metric], metric)) for server, run in runs.items() if run.get(metric)]
            if main_rate(next(iter(runs.values()), {"rate": 0})) != metric:
                found += [[scenario["title"], METRICS[metric][0], server, value] for server, value in told]
    return found


def missing(results):
    """What was not measured, a line for each reason."""
    reasons = {}
    for each in [*results["scenarios"], *results["curves"]]:
        if each["status"] != "measured":
            reasons.setdefault(f"{each['status']}: {each['reason'].splitlines()[0]}", []).append(each["title"])
    return [f"{reason}: {'; '.join(titles)}" for reason, titles in reasons.items()]


def stored_rows(results, part="loaded"):
    """Of the loaded store: server, memory, data directory, restart, fill."""
    found = []
    for server, each in summary.stored(results, part).items():
        row = [server, show(each.get("rss_bytes"), "rss_bytes"), show(each.get("rss_anonymous_bytes"), "rss_bytes")]
        row += [show(each.get("file_bytes"), "file_bytes"), show(each.get("wal_bytes"), "file_bytes")]
        row += [show(each.get("restart_seconds"), "restart_seconds")]
        row += [show(each.get("restart_after_kill_seconds"), "restart_seconds")]
        found.append([*row, show(each.get("fill_rate"), "rate")])
    return found


FAILOVER_HEADINGS = ["server", "kills", "shortest", "median", "longest"]


def failover_rows(results):
    """Seconds without writes after a cluster's leader was killed."""
    found = []
    for server, times in results.get("failovers", {}).items():
        if times:
            told = summary.failovers(results)[server]
            spread = (min(times), told["failover_seconds"], told["failover_longest_seconds"])
            found.append([server, str(len(times)), *(show(value, "failover_seconds") for value in spread)])
    return found


STORED_HEADINGS = [
    "resident",
    "not from files",
    "data directory",
    "of it the log",
    "restart",
    "after kill -9",
    "filled at",
]


def hardware_lines(results):
    machine = results["machine"]
    memory = f"{machine['memory_bytes'] / 2**30:.0f} GiB"
    lines = [
        f"{machine['cpu']}, {machine['cores']} cores, {memory}, Linux {machine['kernel']}",
        f"disk: {machine['disk']['file_system']} on {machine['disk']['device']}; 4 KiB and fdatasync "
        f"{machine['sync']['p50_us']:.0f} µs at p50, {machine['sync']['p99_us']:.0f} µs at p99",
    ]
    if machine.get("network"):
        lines.append(f"network: {machine['network']}")
    if machine.get("write_alone_us"):
        way = "4 KiB alone by ringd's own way of writing (RWF_DSYNC, a ring)"
        lines.append(f"{way}: {machine['write_alone_us']:.0f} µs at p50")
    if machine.get("bare_server_us"):
        way = "4 KiB by a server that only receives a byte, writes and sends a byte"
        lines.append(f"{way}: {machine['bare_server_us']:.0f} µs at p50 for its client")
    return lines


def commit_of(results):
    machine = results["machine"]
    return f"commit {machine['commit'][:12]}{', with changes' if machine['changed'] else ''}"


def machine_lines(results):
    """What a figure was measured on and with, a line each."""
    machine, settings = results["machine"], results["settings"]
    build = " (debug build)" if settings["debug"] else ""
    busy = f"{machine['load_at_start']:.1f} cores busy at the start"
    rounds = f"{settings['rounds']} rounds in turn, {settings['seconds']:g} s each"
    return [
        *hardware_lines(results),
        f"{machine['time']}, {commit_of(results)}{build}, {busy}",
        ", ".join(server_names(results)) + (f"; {rounds}" if results["scenarios"] else ""),
    ]


def server_names(results):
    return [
        *results["references"],
        f"{results['ours']} (answers as etcd {results['servers'][results['ours']]['version']})",
        *results.get("also_ours", ()),
    ]


def commands(results):
    """Every command line, without this machine's paths."""
    lines = [results["settings"]["command"]]
    lines += [about["command"] for about in results["servers"].values() if "command" in about]
    return lines + [each["command"] for each in results["scenarios"] if each.get("command")]


def markdown_table(headings, lines):
    text = [f"| {' | '.join(headings)} |", "|" + "---|" * len(headings)]
    before = None
    for line in lines:
        # A scenario is named in its first line only.
        text.append("| " + " | ".join(["" if line[0] == before else line[0], *line[1:]]) + " |")
        before = line[0]
    return "\n".join(text)


def kubernetes_tables(results):
    groups = (apiserver, leader_faults, objects, everyday, neighbours)
    return [table for group in groups if group.NAME in results for table in group.tables(results[group.NAME])]


def titled(table, level):
    return f"{level} {table.title}\n\n{table.method}\n\n{markdown_table(table.headings, table.rows)}"


def markdown(results):
    parts = ["\n".join(f"* {line}" for line in machine_lines(results))]
    parts += [titled(table, "##") for table in kubernetes_tables(results)]
    if results["scenarios"]:
        parts.append("## Figures\n\nMedians of the rounds.\n")
        parts.append(markdown_table(["work", "server", *HEADINGS], rows(results)))
    if more_rows(results):
        parts.append("## What only some have\n")
        parts.append(markdown_table(MORE_HEADINGS, more_rows(results)))
    for part, title in (("loaded", "With the keys loaded"), ("versions", "With five versions of each key")):
        if results.get(part):
            parts.append(f"## {title}\n")
            parts.append(markdown_table(["server", *STORED_HEADINGS], stored_rows(results, part)))
    if failover_rows(results):
        parts.append("## Without writes after the leader's kill -9\n")
        parts.append(markdown_table(FAILOVER_HEADINGS, failover_rows(results)))
    for curve in results["curves"]:
        if any(curve["points"].values()):
            parts.append(f"## {curve['title']}\n")
            parts.append(
                markdown_table(["server", "offered", "carried", "p50", "p99", "server CPU"], curve_rows(curve))
            )
    for sweep in results["sweeps"]:
        parts.append(f"## {sweep['title']}\n")
        parts.append(markdown_table([sweep["unit"], "work", "server", *HEADINGS, "resident"], sweep_rows(sweep)))
    if missing(results):
        parts.append("## Not measured\n\n" + "\n".join(f"* {line}" for line in missing(results)))
    checks = results["checks"]
    failed = [check["check"] for check in checks if not check["holds"]]
    said = f"{len(checks) - len(failed)} of {len(checks)} checks hold (results.json has them all)."
    parts.append("## Checks\n\n" + "\n".join([said, *(f"* FAILED: {text}" for text in failed)]))
    parts.append("## Commands\n\n```sh\n" + "\n".join(commands(results)) + "\n```")
    return "\n\n".join(part.rstrip("\n") for part in parts) + "\n"


def backup_rows(results):
    """A row to each figure of a backup, a cell to each server."""
    shown = (
        ("size", "bytes", "B"),
        ("time", "seconds", "s"),
        ("p99 of puts before", "alone_p99_us", "µs"),
        ("p99 of puts beside it, median of windows", "beside_p99_us", "µs"),
        ("the same, longest window", "longest_p99_us", "µs"),
        ("more memory than before", "more_bytes", "B"),
    )
    return [[title, *(scaled(seen[key], unit) for seen in results["found"].values())] for title, key, unit in shown]


GROWTH = (
    ("filled at", "fill_rate", "/s"),
    ("gets at once", "first_get_rate", "/s"),
    ("gets later", "get_rate", "/s"),
    ("lists of 500", "list_rate", "/s"),
    ("resident, filled", "filled_rss_bytes", "B"),
    ("after the calls", "rss_bytes", "B"),
    ("restart", "restart_seconds", "s"),
    ("resident then", "restarted_rss_bytes", "B"),
)
GROWTH_HEADINGS = ["keys", "server", *(title for title, _, _ in GROWTH)]


def growth_rows(results):
    """A row to each server with each number of keys."""
    return [
        [number(int(keys)), name, *(scaled(seen.get(key), unit) for _, key, unit in GROWTH)]
        for keys, servers in results["found"].items()
        for name, seen in servers.items()
    ]


def curve_rows(curve):
    return [
        [
            server,
            show(point["offered"], "rate"),
            *(show(point.get(k), k) for k in ("rate", "p50_us", "p99_us", "server_cpu_us")),
        ]
        for server, points in curve["points"].items()
        for point in points
    ]


def sweep_rows(sweep):
    found = []
    for row in sweep["rows"]:
        if row.get("reason"):
            found.append([number(row["value"]), f"left out: {row['reason'].splitlines()[0]}", *["–"] * (len(HEADINGS) + 2)])
        for server, about in row["servers"].items():
            for name, runs in about.get("runs", {}).items():
                resident = show(about.get("rss_bytes"), "rss_bytes")
                run = summary.median(runs)
                if run.get("refused_share"):
                    name += f" ({run['refused_share']:.1%} refused)"
                found.append([number(row["value"]), name, server, *columns(run), resident])
            for name, reason in about.get("failed", {}).items():
                found.append([number(row["value"]), name, server, f"failed: {reason.splitlines()[0]}", *["–"] * len(HEADINGS)])
    return found


def text_table(headings, lines):
    widths = [max(len(str(line[at])) for line in [headings, *lines]) for at in range(len(headings))]
    names = 2
    return "\n".join(
        "  ".join(
            cell.ljust(width) if at < names else cell.rjust(width)
            for at, (cell, width) in enumerate(zip(line, widths, strict=True))
        )
        for line in [headings, *lines]
    )


def terminal(results):
    parts = ["\n".join(machine_lines(results))]
    parts += [titled(table, "##") for table in kubernetes_tables(results)]
    if results["scenarios"]:
        parts.append(text_table(["work", "server", *HEADINGS], rows(results)))
    if results["loaded"]:
        parts.append(text_table(["server", *STORED_HEADINGS], stored_rows(results)))
    if failover_rows(results):
        parts.append(text_table(FAILOVER_HEADINGS, failover_rows(results)))
    if results["settings"]["form"] == "quick":
        parts.append("a smoke run: its figures mean nothing")
    if missing(results):
        parts.append("\n".join(missing(results)))
    checks = results["checks"]
    parts.append(f"{sum(check['holds'] for check in checks)} of {len(checks)} checks hold")
    return "\n\n".join(part for part in parts if part)
