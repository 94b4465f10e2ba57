"""Runs three members with every feature on, a continuous backup and a standby cluster under Kubernetes' traffic, with a
fault every minute. One member is only frozen or cut off, so that its process lasts the whole run.

Exits with 1 if a process exits by itself or does not recover, if a response is wrong or an acknowledged write is lost,
if the members, the standby cluster and a restore of the backup differ at the end, or if a resource is not flat.

The first ten minutes are the warm-up. A process's memory, disk or file descriptors are flat if their mean in the last
third of the remaining time is at most 10 % above that in the first third, plus 4 MiB or two descriptors. A run of less
than 25 minutes is too short for that verdict. The p99 is reported, but depends too much on the machine to fail a run.
Windows with a p99 above a second are counted by the fault that they overlap.
Disk includes the audit log, but not the corrupt files that a repair sets aside, of which a directory keeps five.

Needs Go, OpenSSL, iptables, ss, a network namespace, and `cargo build --release -p ringd -p ringctl`.
"""

import argparse
import shutil
import subprocess
from pathlib import Path

from .. import options
from ..machine import ROOT, TARGET, Failure, results_folder
from ..options import Option
from . import journal, plot, verdicts
from .run import measure

OPTIONS = (
    Option("--minutes", 60, "of the load", type=options.POSITIVE),
    Option("--nodes", 1000, "of Kubernetes; sets all sizes and rates", type=options.at_least(1)),
    Option("--fault-interval", 60, "between faults", type=options.POSITIVE, metavar="SECONDS"),
    Option("--seed", 1, "of the faults"),
    options.PREBUILT_RINGD,
    options.program("--ringctl", "the tool", TARGET / "release/ringctl"),
    options.program("--load", "a build of tests/k8s/endurance"),
    Option("--out", None, "for samples, logs and plot (target/endurance/TIME)", type=Path, metavar="DIR"),
    Option("--render", None, "judge and plot an earlier run instead", type=Path, metavar="DIR"),
)


def run(arguments: argparse.Namespace) -> int:
    if arguments.render:
        return render(arguments.render)
    for program in (arguments.ringd, arguments.ringctl, arguments.load or "go", "openssl", "iptables", "ss"):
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
    measure(arguments, folder, directory)
    status = render(folder)
    # The data of a failed run is evidence.
    if status == 0:
        shutil.rmtree(directory)
    return status


def render(folder: Path) -> int:
    records = journal.read(folder) if (folder / journal.FILE_NAME).exists() else []
    if not any(record["kind"] == "start" for record in records):
        raise Failure(f"{folder} has no samples of a run")
    results = verdicts.Results(records)
    (folder / "endurance.svg").write_text(plot.svg(results))
    print(verdicts.report(results))
    return int(bool(results.failures() or results.growing()))
