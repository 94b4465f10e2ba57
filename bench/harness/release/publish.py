"""Writes one run's results into PERF.md, README.md and the chart, so that no figure of another run remains."""

import json
import pathlib

from ..figures import Json
from ..machine import ROOT, Failure
from ..network import ISOLATED
from ..regions import replaced
from . import plan, report

# In target/, where `release` is cargo's.
FOLDER = "release-figures"
CHART = "docs/images/headlines.svg"
FORMAT = "release-2"


def read(path: pathlib.Path) -> Json:
    try:
        results = json.loads(path.read_text())
    except (OSError, ValueError) as error:
        raise Failure(f"failed to read {path}: {error}") from error
    if not isinstance(results, dict) or results.get("format") != FORMAT:
        raise Failure(f"{path} is not a results.json of scripts/bench release")
    return results


def refusal(results: Json) -> str | None:
    if results["quick"]:
        return "it is a smoke test"
    if results["machine"]["network"] != ISOLATED:
        return "it had no network namespace of its own, with cubic"
    published = {*results["finished"]} - {step.name for step in plan.PEER_STEPS}
    return None if published else "it has no finished step other than those with the peers"


def is_complete(results: Json) -> bool:
    return all(step.is_optional or step.name in results["finished"] for step in plan.STEPS)


def write(results: Json, root: pathlib.Path = ROOT) -> str:
    """Changes nothing unless every region exists. Returns a line for the terminal."""
    if reason := refusal(results):
        raise Failure(f"the run cannot be published: {reason}")
    regions = {"PERF.md": report.perf_regions(results), "README.md": {"headlines": report.headline_table(results)}}
    texts = {name: replaced((root / name).read_text(), "release", **parts) for name, parts in regions.items()}
    texts[CHART] = report.headline_image(results)
    (root / CHART).parent.mkdir(parents=True, exist_ok=True)
    for name, text in texts.items():
        (root / name).write_text(text)
    return f"wrote the run of {results['machine']['time']} into {', '.join(texts)}"
