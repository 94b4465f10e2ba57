"""Runs three members with every feature on, a continuous backup and a standby cluster under Kubernetes' traffic, with a
fault every minute. One member is only frozen or cut off, so that its process lasts the whole run.

Exits with 1 if a process exits by itself or does not recover, if a response is wrong or an acknowledged write is lost,
if the members, the standby cluster and a restore of the backup differ at the end, or if a resource is not flat.

The first ten minutes are the warm-up. A process's memory, disk or file descriptors are flat if their mean in the last
third of the remaining time is at most 10 % above that in the first third, plus 4 MiB or two descriptors. A run of less
than 25 minutes is too short for that verdict. The p99 is reported, but depends too much on the machine to fail a run.
Disk includes the audit log, but not the corrupt files that a repair sets aside, of which a directory keeps five.

Needs Go, OpenSSL, a network namespace, and `cargo build --release -p ringd -p ringctl`.
"""

import argparse
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from ..machine import ROOT, TARGET, Failure, results_folder
from ..regions import replaced
from ..server import exit_code
from . import journal, plot, verdicts
from .run import measure


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench endurance", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--minutes", type=float, default=60, help="(60)")
    parser.add_argument("--nodes", type=int, default=1000, help="of Kubernetes; sets all sizes and rates (1000)")
    parser.add_argument("--fault-interval", type=float, default=60, metavar="SECONDS", help="(60)")
    parser.add_argument("--seed", type=int, default=1, help="of the faults (1)")
    parser.add_argument("--ringd", type=Path, default=TARGET / "release/ringd")
    parser.add_argument("--ringctl", type=Path, default=TARGET / "release/ringctl")
    parser.add_argument("--load", type=Path, help="a build of tests/k8s/endurance; by default one is made")
    parser.add_argument("--out", type=Path, metavar="DIR", help="for samples, logs and plot (target/endurance/TIME)")
    parser.add_argument("--render", type=Path, metavar="DIR", help="judge and plot an earlier run instead")
    parser.add_argument("--publish", action="store_true", help="write PERF.md's passage and its plot")
    arguments = parser.parse_args()
    if min(arguments.minutes, arguments.nodes, arguments.fault_interval) <= 0:
        parser.error("--minutes, --nodes and --fault-interval must be positive")
    return arguments


def main(arguments: argparse.Namespace) -> int:
    if arguments.render:
        return render(arguments.render, arguments.publish)
    for program in (arguments.ringd, arguments.ringctl, arguments.load or "go", "openssl"):
        if not shutil.which(program):
            raise Failure(f"{program} is missing; see --help")
    folder = results_folder("endurance", arguments.out)
    if any(folder.iterdir()):
        raise Failure(f"{folder} is not empty")
    print(f"samples and logs are in {folder}", flush=True)
    directory = folder / "data"
    directory.mkdir()
    if not arguments.load:
        arguments.load = directory / "endurance-load"
        subprocess.run([ROOT / "tests/k8s/go.sh", "build", "-o", arguments.load, "./endurance"], check=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    measure(arguments, folder, directory)
    status = render(folder, arguments.publish)
    # The data of a failed run is evidence.
    if status == 0:
        shutil.rmtree(directory)
    return status


def render(folder: Path, publishes: bool) -> int:
    records = journal.read(folder) if (folder / journal.FILE_NAME).exists() else []
    if not any(record["kind"] == "start" for record in records):
        raise Failure(f"{folder} has no samples of a run")
    results = verdicts.Results(records)
    (folder / "endurance.svg").write_text(plot.svg(results))
    print(verdicts.report(results))
    if publishes:
        publish(results, ROOT)
    return int(bool(results.failures() or results.growing()))


def publish(results: verdicts.Results, root: Path) -> None:
    """A resource that grew is published as such."""
    if results.failures() or not results.is_long_enough:
        raise Failure("a run that failed, or is too short to judge, cannot be published")
    document = replaced((root / "PERF.md").read_text(), "endurance", endurance=verdicts.passage(results))
    image = root / verdicts.PLOT_PATH
    image.parent.mkdir(parents=True, exist_ok=True)
    image.write_text(plot.svg(results))
    (root / "PERF.md").write_text(document)


if __name__ == "__main__":
    sys.exit(exit_code(main, parse()))
