"""The figures as text for the terminal, as Markdown, and in the marked regions of PERF.md and docs/measurements.md."""

import json
import re

from . import objects, stages, summary
from .machine import ROOT, TARGET, Failure
from .scenarios import METRICS, OF_SOME, POINTS, STAGES
from .summary import asked, reached

PERF = ROOT / "PERF.md"
MEASUREMENTS = ROOT / "docs" / "measurements.md"
COMMAND_HEADINGS = ["command", "commit", "rounds", "cores busy before", "checks that hold"]
OVER_FLOOR = "p50 over the floor's"
# The tables of docs/measurements.md, by a string that only their command contains.
OWN_TABLES = {
    "--tls": "Calls with TLS",
    "--one-core": "Server and load on one core",
    "scripts/cross-check": "Calls by h2load",
    "scripts/overload": "Overload",
    "scripts/backup": "A backup during puts",
    "scripts/growth": "One, ten and thirty million keys",
    "scripts/stages": "CPU by stage",
    "scripts/executors": "One job on several runtimes",
}
# The scripts whose results it shows, by the folder in target/ that they are in.
MEASURED_BY = ("compare", "cross-check", "overload", "backup", "growth", "stages", "executors")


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


def goal_rows(results):
    """Scenario, metric, asked, then for each reference what was reached and whether that is enough."""
    found = []
    for goal in summary.goals(results):
        row = [goal["title"], goal["metric"], asked(goal)]
        for server in results["references"]:
            against = goal["against"].get(server)
            row.append(
                f"{reached(against['ratio'])} {'met' if against['met'] else 'MISSED'}" if against else "not measured"
            )
        found.append(row)
    alone = summary.write_alone(results)
    if alone:
        said = f"{reached(alone['ratio'])} {'met' if alone['met'] else 'MISSED'}"
        row = ["Durable puts, one at a time", OVER_FLOOR, f"≤ {alone['at_most']:g} ×"]
        found.append([*row, said, *["–"] * (len(results["references"]) - 1)])
    return found


def hardware_lines(results):
    machine = results["machine"]
    memory = f"{machine['memory_bytes'] / 2**30:.0f} GiB"
    lines = [
        f"{machine['cpu']}, {machine['cores']} cores, {memory}, Linux {machine['kernel']}",
        f"disk: {machine['disk']['file_system']} on {machine['disk']['device']}; 4 KiB and fdatasync "
        f"{machine['sync']['p50_us']:.0f} µs at p50, {machine['sync']['p99_us']:.0f} µs at p99",
    ]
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
        ", ".join(server_names(results)) + ("" if objects.is_alone(results) else f"; {rounds}"),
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


def objects_table(table: objects.Json) -> str:
    return f"{objects.method(table)}\n\n{markdown_table(objects.headings(table), objects.rows(table))}"


def markdown(results):
    parts = ["\n".join(f"* {line}" for line in machine_lines(results))]
    if objects.NAME in results:
        parts.append(f"## {objects.TITLE}\n\n{objects_table(results[objects.NAME])}")
    if not objects.is_alone(results):
        parts.append("## Goals\n\nRingd's figure over the reference's.\n")
        parts.append(markdown_table(["work", "figure", "goal", *results["references"]], goal_rows(results)))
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


# PERF.md: a row for each workload, and one value in each cell.


def update_perf(perf=PERF, target=TARGET, measurements=MEASUREMENTS):
    """Writes the last compared commit's figures into PERF.md, and the supplementary tables into docs/measurements.md.
    Returns the commands that they are from."""
    found = latest_results(target)
    runs = compared(found)
    if runs and all(map(objects.is_alone, runs)):
        perf.write_text(with_objects_table(perf.read_text(), runs))
    elif runs:
        text = replaced(perf.read_text(), "machine", machine_part(runs))
        perf.write_text(replaced(text, "figures", figures_part(runs)))
    measurements.write_text(with_supplementary_tables(measurements.read_text(), found))
    return [results["settings"]["command"] for every in found.values() for results in every]


def with_objects_table(text: str, comparisons: list[objects.Json]) -> str:
    """PERF.md with a new table of Kubernetes-sized objects and its commands; all other tables are kept."""
    text = re.sub(rf"^### {objects.TITLE}\n.*?(?=^### |^<!-- end of)", "", text, flags=re.MULTILINE | re.DOTALL)
    # A command that also measured other tables is still their source.
    text = re.sub(r"^\| `(?![^`]*--only (?!objects))[^`]*--only objects.*\n", "", text, flags=re.MULTILINE)
    table = f"### {objects.TITLE}\n\n{objects_table(objects.merged(comparisons))}\n\n"
    commands = "".join(f"| {' | '.join(run_row(results))} |\n" for results in comparisons)
    text = re.sub(r"^<!-- figures: .*\n\n", lambda mark: mark[0] + table, text, flags=re.MULTILINE)
    commands_header = r"^\| command \| commit \| rounds .*\n.*\n"
    return re.sub(commands_header, lambda header: header[0] + commands, text, flags=re.MULTILINE)


def with_supplementary_tables(text: str, found: objects.Json) -> str:
    """docs/measurements.md with the tables that were measured; the others are kept, with their commands."""
    tables = supplementary_tables(found)
    commands, kept = not_measured_again(text, "\n\n".join(tables))
    sources = [results for every in found.values() for results in every if results not in compared(found)]
    commands_table = "\n".join([markdown_table(COMMAND_HEADINGS, list(map(run_row, sources))), *commands])
    return replaced(text, "tables", "\n\n".join([commands_table, *tables, *kept]))


def not_measured_again(text, figures):
    """The tables of a document that the new figures lack, and before them the rows of their commands."""
    commands, kept = [], []
    for mark, title in OWN_TABLES.items():
        table = re.search(rf"^### {title}\n(\n[^|#<\n].*|\n(?=\n))*(\n\|.*)+", text, re.MULTILINE)
        if table and f"### {title}\n" not in figures:
            commands += re.findall(rf"^\| `[^`]*{mark}.*", text, re.MULTILINE)
            kept.append(table[0])
    return commands, kept


def latest_results(target):
    """All comparisons of the commit that was compared last, oldest first, and the newest results of each other script, of
    whatever commit: the table of commands names it. Smoke runs, debug builds and runs that were broken off don't count."""
    found = {}
    for script in MEASURED_BY:
        every = [json.loads(path.read_text()) for path in (target / script).glob("*/results.json")]
        found[script] = sorted(filter(counts, every), key=lambda results: results["machine"]["time"])
    if not found["compare"]:
        raise Failure(f"{target / 'compare'} has no results that count: run scripts/compare.sh first")
    commit = found["compare"][-1]["machine"]["commit"]
    others = {script: every[-1:] for script, every in found.items() if script != "compare"}
    return {"compare": [each for each in found["compare"] if each["machine"]["commit"] == commit], **others}


def counts(results):
    # Overloads were once kept without their settings.
    settings = results.get("settings", {"form": "unknown", "debug": True})
    return settings["form"] != "quick" and not settings["debug"] and not results.get("unfinished")


def replaced(text, name, part):
    """The text with another part between the two marks of a region."""
    begin, end = f"<!-- {name}: written by scripts/compare.sh --update-perf -->", f"<!-- end of {name} -->"
    before, begun, rest = text.partition(begin)
    _, ended, after = rest.partition(end)
    if not begun or not ended:
        raise Failure(f"the document has no region from {begin!r} to {end!r}")
    return f"{before}{begin}\n\n{part}\n\n{end}{after}"


def machine_part(runs):
    whole = summary.merged(runs)
    lines = [*hardware_lines(whole), f"{whole['machine']['time'][:10]}, {commit_of(whole)}", ", ".join(server_names(whole))]
    table = markdown_table(COMMAND_HEADINGS, list(map(run_row, runs)))
    return "\n".join(f"* {line}" for line in lines) + "\n\n" + table


def run_row(results):
    settings, checks = results["settings"], results.get("checks", [])
    held = sum(check["holds"] for check in checks)
    extent = results[objects.NAME] if objects.is_alone(results) else settings
    rounds = f"{extent['rounds']} of {extent['seconds']:g} s"
    busy = f"{results['machine']['load_at_start']:.1f}"
    command = re.sub(r" --\S+ /\S+", "", settings["command"])
    return [f"`{command}`", commit_of(results).removeprefix("commit "), rounds, busy, f"{held} of {len(checks)}" if checks else "–"]


def compared(found, *options):
    """The comparisons with just these of the options that have a table of their own."""
    return [
        results
        for results in found["compare"]
        if tuple(option for option in ("tls", "one_core") if results["settings"].get(option)) == options
    ]


def figures_part(runs):
    whole = summary.merged(runs)
    parts = titled_tables([*stage_tables(whole), *beside_calls(whole)])
    if table := objects.merged(runs):
        parts.insert(0, f"### {objects.TITLE}\n\n{objects_table(table)}")
    return "\n\n".join(parts)


def titled_tables(tables: list[tuple[str, list[str], list[list[str]]]]) -> list[str]:
    return [f"### {title}\n\n{markdown_table(headings, lines)}" for title, headings, lines in tables if lines]


def supplementary_tables(found: objects.Json) -> list[str]:
    tables = []
    if runs := compared(found, "tls"):
        whole = summary.merged(runs)
        title = with_conditions(OWN_TABLES["--tls"], whole["scenarios"])
        tables.append((title, work_headings(whole), work_rows(whole)))
    if runs := compared(found, "one_core"):
        whole = summary.merged(runs)
        title = with_conditions(OWN_TABLES["--one-core"], whole["scenarios"])
        tables.append((title, ["work", "server", *HEADINGS], rows(whole)))
    for results in found["cross-check"]:
        tables.append((OWN_TABLES["scripts/cross-check"], h2load_headings(results), h2load_rows(results)))
    for results in found["overload"]:
        tables.append((OWN_TABLES["scripts/overload"], ["", *summary.servers(results)], overload_rows(results)))
    for results in found["backup"]:
        tables.append((OWN_TABLES["scripts/backup"], ["", *results["found"]], backup_rows(results)))
    for results in found["growth"]:
        tables.append((OWN_TABLES["scripts/growth"], GROWTH_HEADINGS, growth_rows(results)))
    parts = titled_tables(tables)
    parts += [f"### {OWN_TABLES['scripts/stages']}\n\n{stages.table(results['found'])}" for results in found["stages"]]
    parts += [f"### {OWN_TABLES['scripts/executors']}\n\n{executors_table(results)}" for results in found["executors"]]
    return parts


def with_conditions(title: str, scenarios: list[objects.Json]) -> str:
    """A table's title, followed by a paragraph with the data sets of its workloads."""
    sets = dict.fromkeys((each["keys"], each["value_bytes"]) for each in scenarios if each["status"] == "measured")
    conditions = "; ".join(f"{number(keys)} keys with values of {number(size)} bytes" for keys, size in sets)
    return f"{title}\n\n{conditions}." if conditions else title


def stage_tables(results: objects.Json) -> list[tuple[str, list[str], list[list[str]]]]:
    """A table for each group of workloads that share their servers and keys."""
    tables = []
    for stage in STAGES:
        part = {**results, "scenarios": [each for each in results["scenarios"] if each["stage"] == stage.name]}
        tables.append((with_conditions(stage.title, part["scenarios"]), work_headings(part), work_rows(part)))
    return tables


def beside_calls(results):
    """The tables of what else was compared: title, headings, lines."""
    judged = [row for row in goal_rows(results) if any(cell not in ("not measured", "–") for cell in row[3:])]
    # Missed goals are listed without figures, so that none appears twice; the run's tables.md has them all.
    single_put = [[row[1], row[3], row[2]] for row in judged if row[1] == OVER_FLOOR]
    floor = ("A single durable put", ["figure", "ringd", "goal"], single_put)
    judged = [row for row in judged if row[1] != OVER_FLOOR]
    missed = [row[:3] for row in judged if any("MISSED" in cell for cell in row[3:])]
    title = f"Goals missed with small values: {len(missed)} of {len(judged)}"
    goals = (title, ["work", "figure", "goal, relative to etcd"], missed)
    points = [each for each in results["scenarios"] if each["stage"] == POINTS.name]
    title = with_conditions("Memory, disk, restart and failover", points)
    store = (title, ["", *summary.servers(results)], store_rows(results))
    sweeps = [
        (sweep["title"], work_headings(results, sweep["unit"]), sweep_work_rows(results, sweep))
        for sweep in results["sweeps"]
    ]
    lacking = ("Not measured", ["reason and work"], [[line] for line in missing(results)])
    return [store, *sweeps, floor, goals, lacking]


def work_headings(results, first="work"):
    pair = [results["ours"], results["references"][-1]]
    others = [f"{server}: {figure}" for figure in ("p99", "CPU per call") for server in pair]
    return [first, *pair, "ratio", *others, *results.get("also_ours", ())]


def work_rows(results):
    measured = summary.figures(results)
    return [
        work_row(results, scenario["title"], measured[scenario["name"]], is_paced(scenario))
        for scenario in results["scenarios"]
        if scenario["name"] in measured
    ]


def is_paced(scenario):
    """Whether its calls arrive at a fixed rate."""
    return bool(scenario["offered"]) or " --rate " in scenario["command"]


def work_row(results, title, runs, paced=False):
    """The figures of ringd and the newest etcd. The ratio is that of their throughput, or at a fixed rate of their p99."""
    ours, theirs = pair = [runs.get(server) for server in (results["ours"], results["references"][-1])]
    ratio = summary.ratio(ours, theirs, "p99_us" if paced else main_rate(theirs)) if ours and theirs else None
    ratio = "–" if ratio is None else reached(ratio) + (" (p99)" if paced else "")
    others = [show(run.get(key), key) if run else "–" for key in ("p99_us", "server_cpu_us") for run in pair]
    variants = [runs.get(server) for server in results.get("also_ours", ())]
    return [title, *map(throughput, pair), ratio, *others, *map(throughput, variants)]


def throughput(run: objects.Json | None) -> str:
    return show(run.get(main_rate(run)), main_rate(run)) if run else "–"


def sweep_work_rows(results, sweep):
    found = []
    for row in sweep["rows"]:
        every = {server: about.get("runs", {}) for server, about in row["servers"].items()}
        for name in dict.fromkeys(name for runs in every.values() for name in runs):
            runs = {server: summary.median(each[name]) for server, each in every.items() if each.get(name)}
            found.append(work_row(results, f"{number(row['value'])}: {name}", runs))
        if row.get("reason"):
            said = [f"left out: {row['reason'].splitlines()[0]}", *["–"] * (len(work_headings(results)) - 2)]
            found.append([number(row["value"]), *said])
    return found


def store_rows(results):
    """What the tables of the store and of kills have a row of for each server, turned."""
    found = turned(results, STORED_HEADINGS, stored_rows(results))
    measured = summary.figures(results)
    last = [each["name"] for each in results["scenarios"] if each["stage"] == POINTS.name and each["name"] in measured]
    if last:
        runs = measured[last[-1]]
        resident = [show(runs.get(server, {}).get("rss_bytes"), "rss_bytes") for server in summary.servers(results)]
        found.insert(2, ["resident after the calls", *resident])
    # Of the kills the median and the longest.
    kills = turned(results, FAILOVER_HEADINGS[1:], failover_rows(results))[-2:]
    return found + [[f"no writes after the leader's kill -9, {title}", *cells] for title, *cells in kills]


def turned(results, headings, lines):
    """A table of a row to a server as one of a column to each."""
    by_server = {line[0]: line[1:] for line in lines}
    servers = summary.servers(results)
    return [
        [heading, *(by_server[server][at] if server in by_server else "–" for server in servers)]
        for at, heading in enumerate(headings)
        if by_server
    ]


def h2load_headings(results):
    etcd = f"etcd {results.get('etcd', '')}".strip()
    return ["one key, best round", "ringd", etcd, "ringd over etcd", "h2load busy with ringd"]


def h2load_rows(results):
    """A row to each call, with throughput and the server's CPU time in a cell."""
    found, keys = [], ("rate", "server_cpu_us")
    for name, seen in results["found"].items():
        ours, theirs = seen["ringd"], seen["etcd"]
        cells = [", ".join(show(run[key], key) for key in keys) for run in (ours, theirs)]
        ratios = ", ".join(reached(summary.ratio(ours, theirs, key)) for key in keys)
        found.append([name, *cells, ratios, f"{ours['busy']:.0%}"])
    return found


def overload_rows(results):
    """For each load what a server does at most, when the most is offered, and how long keep-alives wait then."""
    found = []
    for name, servers in results["found"].items():
        most = max(point["share"] for about in servers.values() for point in about["points"])
        columns = []
        for about in (servers[server] for server in summary.servers(results)):
            last = about["points"][-1] if about["points"] else {"share": 0}
            over = [f"broke down above {last['share']:g} ×", "–"]
            if last["share"] == most:
                over = [show(last["rate"], "rate"), show(last["renewals_p99_us"], "p99_us")]
            columns.append([show(about["most"], "rate"), *over])
        titles = ["peak", f"with {most:g} × the peak offered", "p99 of keep-alives meanwhile"]
        found += [[f"{name}: {title}", *cells] for title, *cells in zip(titles, *columns, strict=True)]
    return found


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


def executors_table(results):
    """Markdown: a row to each runtime, and to those that did not start with the reason."""
    lines = [[title, name, *columns(run)] for title, seen in results["found"].items() for name, run in seen.items()]
    for name, reason in results["missing"].items():
        lines.append(["Does not start here", name, reason.replace("|", "/"), *["–"] * (len(HEADINGS) - 1)])
    return markdown_table(["work", "runtime", *HEADINGS], lines)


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
    if objects.NAME in results:
        parts.append(objects_table(results[objects.NAME]))
    if not objects.is_alone(results):
        parts.append(text_table(["work", "server", *HEADINGS], rows(results)))
    if results["loaded"]:
        parts.append(text_table(["server", *STORED_HEADINGS], stored_rows(results)))
    if failover_rows(results):
        parts.append(text_table(FAILOVER_HEADINGS, failover_rows(results)))
    measured = [row for row in goal_rows(results) if any(cell not in ("not measured", "–") for cell in row[3:])]
    if results["settings"]["form"] == "quick":
        parts.append("a smoke run: its figures mean nothing, and the goals are not judged")
    elif measured:
        parts.append(text_table(["work", "figure", "goal", *results["references"]], measured))
    if missing(results):
        parts.append("\n".join(missing(results)))
    checks = results["checks"]
    parts.append(f"{sum(check['holds'] for check in checks)} of {len(checks)} checks hold")
    return "\n\n".join(part for part in parts if part)
