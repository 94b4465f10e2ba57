"""Many shapes of work on three members of ringd and of etcd, each at a usual size and at ten times that.

A setting's name says whether the client calls the leader or a follower 80 ms from it, whether ringd has the budget of
the chart's pod, and whether slow clients stop reading meanwhile. Every response is checked.

A cell is flagged if ringd fails where etcd does not, takes more CPU time or memory than etcd, leaves its budget, or
grows faster than the work. The exit code is then 1. Keeps results.json and shapes.svg in target/shapes/<time>.
"""

import json
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

from .. import options
from ..figures import OURS, Json
from ..machine import WORK, Failure, say
from ..options import Option
from ..programs import require, tool
from ..runner import Runner, require_machine
from . import report
from .measure import measure
from .plan import SCALES, SETTINGS, SHAPES, Cell
from .verdicts import ETCD, flags, succeeded

OPTIONS = (
    Option("--shapes", None, "only these", nargs="+", choices=[each.name for each in SHAPES], metavar="SHAPE"),
    Option("--settings", None, "only these", nargs="+", choices=[each.name for each in SETTINGS]),
    Option("--scales", SCALES, "multiples of the usual size", nargs="+", type=options.at_least(1)),
    options.ONE_SERVER,
    Option("--jobs", 6, "runs side by side", type=options.at_least(1)),
    Option("--output", None, "for the results; the runs that it has are kept", type=Path, metavar="DIRECTORY"),
    Option("--data", WORK, "for the members' files; a tmpfs avoids a busy disk", type=Path, metavar="DIRECTORY"),
    Option("--redo", None, "repeat the selected runs: all, or the flagged and failed", choices=("all", "flagged")),
    options.ETCD,
    *options.BUILD,
)
EPILOG = "shapes, with their usual N:\n" + "\n".join(f"  {each.name:24}{each.usual:7}  {each.steps}" for each in SHAPES)


def selected(arguments: Namespace) -> list[Cell]:
    shapes = [each for each in SHAPES if not arguments.shapes or each.name in arguments.shapes]
    settings = [each for each in SETTINGS if not arguments.settings or each.name in arguments.settings]
    return [Cell(shape, setting, scale) for shape in shapes for setting in settings for scale in arguments.scales]


def stored_runs(output: Path | None) -> Json:
    if not output or not (path := output / "results.json").exists():
        return {}
    try:
        return dict(json.loads(path.read_text())["runs"])
    except (OSError, ValueError, LookupError, TypeError) as error:
        raise Failure(f"{path} is not a results.json of scripts/bench shapes: {error}") from error


def pending(runs: Json, cells: list[Cell], servers: list[str], redo: str | None) -> dict[str, tuple[Cell, str]]:
    def is_due(cell: Cell, server: str) -> bool:
        if redo == "flagged":
            return bool(flags(runs, cell)) or not succeeded(runs, cell, server)
        return redo == "all" or cell.run_name(server) not in runs

    return {cell.run_name(server): (cell, server) for cell in cells for server in servers if is_due(cell, server)}


def run(arguments: Namespace) -> int:
    require_machine("quick")
    cells = selected(arguments)
    runs = stored_runs(arguments.output)
    servers = [arguments.only] if arguments.only else [OURS, ETCD]
    programs = {name: arguments.ringd if name == OURS else arguments.etcd or tool("reference") for name in servers}
    runner = Runner.open(arguments, programs)
    runner.work = arguments.data
    if any(cell.setting.is_distant for cell in cells):
        require(runner.proxy)
    runner.keep("shapes", arguments.output, runs=runs)
    pool = ThreadPoolExecutor(arguments.jobs)
    try:
        due = pending(runs, cells, servers, arguments.redo)
        names = {pool.submit(measure, runner, *each): name for name, each in due.items()}
        for number, future in enumerate(as_completed(names), 1):
            runs[names[future]] = future.result()
            runner.save()
            say(f"{number} of {len(names)}: {names[future]}: {report.summary(future.result())}")
    finally:
        pool.shutdown(cancel_futures=True)
    (runner.output / "shapes.svg").write_text(report.picture(runs))
    print(report.table(runs, cells))
    say(f"the results are in {runner.output}")
    return int(any(flags(runs, cell) for cell in cells))
