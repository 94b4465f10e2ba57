"""`scripts/compare.sh --update-perf`: decides which results may be published, and writes them into the documents."""

import json
import pathlib
import re
from collections.abc import Iterator
from dataclasses import dataclass, field

from . import (
    apiserver,
    everyday,
    figures,
    footprint,
    headlines,
    leader_faults,
    neighbours,
    network,
    objects,
    scenarios,
    small_values,
    stages,
    summary,
    tables,
    zones,
)
from .figures import OURS, OURS_ON_EPOLL, Json
from .machine import ROOT, TARGET, Failure

COMMAND_HEADINGS = ["command", "commit", "rounds", "cores busy before", "checks that hold"]
# The groups that keep their workloads in a part of the results of their own.
GROUPS = (apiserver.NAME, leader_faults.NAME, objects.NAME, everyday.NAME, neighbours.NAME)
# The tables of docs/internals/measurements.md, by a string that only their command contains.
OWN_TABLES = {
    "--tls": "Calls with TLS",
    "--one-core": "Server and load on one core",
    "scripts/cross-check": "Calls by h2load",
    "scripts/overload": "Overload",
    "scripts/backup": "A backup during puts",
    "scripts/growth": "One, ten and thirty million keys",
    "scripts/stages": "CPU by stage",
}
# The scenarios that run alone, and have a region of PERF.md to themselves.
OWN_REGIONS = {footprint.NAME: footprint, zones.NAME: zones}
# The other scripts whose results it shows, by their folder in target/.
OTHER_SCRIPTS = ("cross-check", "overload", "backup", "growth", "stages")
# A load generator's own clock may show a little less than the seconds that it was given.
CLOCK_TOLERANCE = 1.05


@dataclass
class Selection:
    """The newest publishable measurement of each workload, and the comparison that it is from; both by name."""

    parts: Json = field(default_factory=dict)
    origins: dict[str, Json] = field(default_factory=dict)
    refusals: list[str] = field(default_factory=list)

    @property
    def sources(self) -> list[Json]:
        """Oldest first."""
        return sorted({id(each): each for each in self.origins.values()}.values(), key=time_of)

    @property
    def servers(self) -> list[str]:
        return [OURS, OURS_ON_EPOLL, self.sources[-1]["references"][-1]]

    def group(self, group: str) -> Json:
        """A group of Kubernetes workloads, as a single comparison has it."""
        names = [name for name, origin in self.origins.items() if name in origin.get(group, {}).get("workloads", {})]
        return {"servers": self.servers, "workloads": {name: self.parts[name] for name in names}}


def time_of(results: Json) -> str:
    return str(results["machine"]["time"])


def run_refusal(results: Json) -> str | None:
    """Why nothing of a run may be published."""
    # Overloads were once kept without their settings.
    settings = results.get("settings", {"form": "quick"})
    if settings["form"] == "quick" or settings["debug"]:
        return "a smoke test or a debug build"
    if results["machine"].get("network") != network.ISOLATED:
        return "not measured in a network namespace of its own, with cubic"
    if results.get("references") == [] and "scenarios" in results:
        return "a comparison without etcd"
    return None


def part_refusal(about: Json) -> str | None:
    if about["problems"]:
        return str(about["problems"][0].splitlines()[0])
    return figures.shortfall(min(map(len, about["runs"].values()), default=0), about.get("seconds"))


def parts_of(results: Json) -> Iterator[tuple[str, Json]]:
    """Each workload of a comparison by name, with its `runs` by server, its `problems` and, if timed, its `seconds`."""
    for group in GROUPS:
        yield from results.get(group, {}).get("workloads", {}).items()

    def problems(stage: str) -> list[str]:
        return [f"a check of the group {stage} failed"] if stage in results.get("failed_stages", ()) else []

    for each in results["scenarios"]:
        if each["status"] != "measured":
            yield each["name"], {"problems": [each["reason"]]}
            continue
        # Some loads end when their work is done, however many seconds they were given.
        shortest = min((run["seconds"] for runs in each["runs"].values() for run in runs), default=0)
        seconds = each["seconds"] if shortest * CLOCK_TOLERANCE >= each["seconds"] else shortest
        yield each["name"], each | {"seconds": seconds, "problems": problems(each["stage"])}
    if loaded := results.get("loaded_rounds"):
        yield "loaded", loaded | {"problems": problems(scenarios.POINTS.name)}
    if kills := results.get("failovers"):
        runs = {server: [{"seconds": gap} for gap in gaps] for server, gaps in kills.items()}
        yield scenarios.FAILOVER_NAME, {"runs": runs, "problems": problems(scenarios.CLUSTER.name)}
    for sweep in results["sweeps"]:
        every = [about.get("runs", {}) for row in sweep["rows"] for about in row["servers"].values()]
        fewest: list[Json] = min((runs for each in every for runs in each.values()), key=len, default=[])
        extent = {"runs": {OURS: fewest}, "seconds": results["settings"]["seconds"]}
        yield f"{sweep['name']}-sweep", sweep | extent | {"problems": problems(f"{sweep['name']}-sweep")}


def select(comparisons: list[Json]) -> Selection:
    """Of comparisons of any commits, oldest first. The finished workloads of an interrupted one count."""
    selection = Selection()
    references = [results["references"][-1] for results in comparisons if not run_refusal(results)]
    for results in comparisons:
        run = f"{time_of(results)} `{results['settings']['command']}`"
        refusal = run_refusal(results)
        if not refusal and results["references"][-1] != references[-1]:
            refusal = f"compared with {results['references'][-1]}, and the newest run with {references[-1]}"
        if refusal:
            selection.refusals.append(f"{run}: {refusal}")
            continue
        for name, about in parts_of(results):
            if refusal := part_refusal(about):
                selection.refusals.append(f"{run}: {name}: {refusal}")
            else:
                selection.parts[name], selection.origins[name] = about, results
    return selection


def stored_results(folder: pathlib.Path) -> list[Json]:
    return sorted((json.loads(path.read_text()) for path in folder.glob("*/results.json")), key=time_of)


def with_options(comparisons: list[Json], *options: str) -> list[Json]:
    """The comparisons with exactly these of the options that have a table of their own."""
    return [
        results
        for results in comparisons
        if tuple(option for option in ("tls", "one_core") if results["settings"].get(option)) == options
    ]


def update(root: pathlib.Path = ROOT, target: pathlib.Path = TARGET) -> list[str]:
    """Rewrites the marked regions of PERF.md, README.md and docs/internals/measurements.md. Returns lines for the terminal."""
    comparisons = stored_results(target / "compare")
    main = select(with_options(comparisons))
    variants = {
        f"--{option.replace('_', '-')}": select(with_options(comparisons, option)) for option in ("tls", "one_core")
    }
    refusals = [f"refused: {line}" for each in (main, *variants.values()) for line in each.refusals]
    perf, readme, measurements = root / "PERF.md", root / "README.md", root / "docs/internals/measurements.md"
    own_region = {name: text for name in OWN_REGIONS if (text := region_of(name, target, refusals))}
    if own_region and not main.parts:
        perf.write_text(replaced(perf.read_text(), **own_region))
        return [*refusals, f"published: {', '.join(own_region)}"]
    if not main.parts:
        problem = f"{target / 'compare'} has no results that can be published: run scripts/compare.sh first"
        raise Failure("\n".join([problem, *refusals]))
    others = {
        script: [each for each in stored_results(target / script) if not run_refusal(each)][-1:]
        for script in OTHER_SCRIPTS
    }
    # Nothing is written unless every region exists.
    texts = {
        perf: replaced(perf.read_text(), machine=machine_part(main), figures=figures_part(main), **own_region),
        readme: replaced(
            readme.read_text(),
            reads=headline_table("through the apiserver's watch cache", headlines.READS, main),
            load=headline_table("workload", headlines.LOAD, main),
            faults=faults_table(main),
        ),
        measurements: with_supplementary_tables(measurements.read_text(), variants, others),
    }
    for path, text in texts.items():
        path.write_text(text)
    return [*refusals, f"published: {', '.join([*main.parts, *own_region])}"]


def region_of(name: str, target: pathlib.Path, refusals: list[str]) -> str | None:
    """The region of the newest run at full size, if there is one. It names its own machine and number of rounds."""
    for results in reversed(stored_results(target / name)):
        found = results["found"]
        is_reduced = found["scale"] < 1 or results["settings"]["seconds"] < figures.SECONDS_MIN
        if refusal := run_refusal(results) or is_reduced and "reduced by --keys or --seconds":
            refusals.append(f"refused: {time_of(results)} `{results['settings']['command']}`: {refusal}")
            continue
        machine = "\n".join(f"* {line}" for line in tables.hardware_lines(results))
        command = tables.markdown_table(COMMAND_HEADINGS, [run_row(results, OWN_REGIONS[name].extent(found))])
        return "\n\n".join([machine, command, OWN_REGIONS[name].markdown(found)])
    return None


def replaced(text: str, **regions: str) -> str:
    """The text with new contents between the two marks of each region."""
    for name, part in regions.items():
        begin, end = f"<!-- {name}: written by scripts/compare.sh --update-perf -->", f"<!-- end of {name} -->"
        before, begun, rest = text.partition(begin)
        _, ended, after = rest.partition(end)
        if not begun or not ended:
            raise Failure(f"the document has no region from {begin!r} to {end!r}")
        text = f"{before}{begin}\n\n{part}\n\n{end}{after}"
    return text


def headline_table(heading: str, wanted: tuple[headlines.Headline, ...], selection: Selection) -> str:
    rows = headlines.rows(wanted, selection.parts, selection.servers)
    return str(tables.markdown_table([heading, *selection.servers], rows)) if rows else "Not measured."


def faults_table(selection: Selection) -> str:
    servers = [OURS, selection.servers[-1]]
    rows = leader_faults.headline_rows(selection.parts, servers)
    return str(tables.markdown_table(["failed writes; slowest call", *servers], rows)) if rows else "Not measured."


def machine_part(selection: Selection) -> str:
    newest = selection.sources[-1]
    lines = [*tables.hardware_lines(newest), f"{time_of(newest)[:10]}: {', '.join(selection.servers)}"]
    commands = tables.markdown_table(COMMAND_HEADINGS, source_rows(selection))
    return "\n".join([*(f"* {line}" for line in lines), "", commands])


def source_rows(selection: Selection) -> list[list[str]]:
    found = []
    for results in selection.sources:
        parts = [about for name, about in selection.parts.items() if selection.origins[name] is results]
        # Kills of the leader are not rounds.
        rounds = [about for about in parts if about is not selection.parts.get(scenarios.FAILOVER_NAME)]
        found.append(run_row(results, figures.extent(rounds or parts)))
    return found


def run_row(results: Json, rounds: str) -> list[str]:
    checks = results.get("checks", [])
    held = f"{sum(check['holds'] for check in checks)} of {len(checks)}" if checks else "–"
    command = re.sub(r" --\S+ /\S+", "", results["settings"]["command"])
    commit = tables.commit_of(results).removeprefix("commit ")
    return [f"`{command}`", commit, rounds, f"{results['machine']['load_at_start']:.1f}", held]


def figures_part(selection: Selection) -> str:
    kubernetes = {group: selection.group(group) for group in GROUPS}
    taken = {name for group in kubernetes.values() for name in group["workloads"]}
    small = {name: about for name, about in selection.parts.items() if name not in taken}
    found = [*tables.kubernetes_tables(kubernetes), *small_values.tables(small, selection.servers[-1])]
    legend = "Each cell is the median of the rounds, with their range. The ratio is ringd's median divided by etcd's."
    return "\n\n".join([legend, *(tables.titled(table, "###") for table in found)])


def with_supplementary_tables(text: str, variants: dict[str, Selection], others: dict[str, list[Json]]) -> str:
    """docs/internals/measurements.md with the tables that were measured; the others are kept, with their commands."""
    found, sources = [], []
    for option, selection in variants.items():
        names = (each.name for stage in scenarios.STAGES for each in stage.scenarios)
        if measured := {name: selection.parts[name] for name in names if name in selection.parts}:
            servers = small_values.servers_of(measured, selection.servers[-1])
            table = small_values.scenario_table(OWN_TABLES[option], list(measured.values()), servers)
            found.append(tables.titled(table, "###"))
            sources += source_rows(selection)
    for script, newest in others.items():
        for results in newest:
            found.append(f"### {OWN_TABLES[f'scripts/{script}']}\n\n{script_table(script, results)}")
            sources.append(run_row(results, "{rounds} of {seconds:g} s".format(**results["settings"])))
    commands, kept = not_measured_again(text, "\n\n".join(found))
    commands_table = "\n".join([tables.markdown_table(COMMAND_HEADINGS, sources), *commands])
    return replaced(text, tables="\n\n".join([commands_table, *found, *kept]))


def script_table(script: str, results: Json) -> str:
    writers = {
        "cross-check": lambda: tables.markdown_table(tables.h2load_headings(results), tables.h2load_rows(results)),
        "overload": lambda: tables.markdown_table(["", *summary.servers(results)], tables.overload_rows(results)),
        "backup": lambda: tables.markdown_table(["", *results["found"]], tables.backup_rows(results)),
        "growth": lambda: tables.markdown_table(tables.GROWTH_HEADINGS, tables.growth_rows(results)),
        "stages": lambda: stages.table(results["found"]),
    }
    return str(writers[script]())


def not_measured_again(text: str, measured: str) -> tuple[list[str], list[str]]:
    """The rows of commands, and the tables, that a document has and the newly measured tables lack."""
    commands, kept = [], []
    for mark, title in OWN_TABLES.items():
        table = re.search(rf"^### {title}\n(\n[^|#<\n].*|\n(?=\n))*(\n\|.*)+", text, re.MULTILINE)
        if table and f"### {title}\n" not in measured:
            commands += re.findall(rf"^\| `[^`]*{mark}.*", text, re.MULTILINE)
            kept.append(table[0])
    return commands, kept
