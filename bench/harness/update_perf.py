"""The option `--update-perf` of `compare` and `large-cluster`, whose own figures PERF.md does not show."""

import pathlib

from .machine import ROOT, TARGET
from .release import publish


def update_perf(results: pathlib.Path, root: pathlib.Path = ROOT, target: pathlib.Path = TARGET) -> str:
    """Publishes the newest release run. Having none is an error only if the folder `results` has no tables either."""
    runs = map(publish.read, (target / publish.FOLDER).glob("*/results.json"))
    has_release = any(publish.is_complete(run) and not publish.refusal(run) for run in runs)
    if has_release or not any(results.rglob("tables.md")):
        return publish.write_newest(root, target)
    return f"PERF.md is unchanged, as it needs a complete run of `scripts/bench release`; the tables are in {results}"
