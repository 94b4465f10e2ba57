"""Tests of the sweep's flags, of what it runs again, and of its picture."""

import subprocess
from dataclasses import replace
from unittest import mock
from xml.etree import ElementTree

from .figures import OURS, Json
from .machine import ROOT, Failure
from .process import running
from .shapes import measure, report
from .shapes.command import pending
from .shapes.plan import POD_BUDGET_BYTES, SCALES, SETTINGS, SHAPES, SLOW_CLIENTS, Cell, Setting, Shape
from .shapes.verdicts import ETCD, flags
from .test_support import InDirectory

MIB = 1 << 20
CELLS = [Cell(shape, setting, scale) for shape in SHAPES for setting in SETTINGS for scale in SCALES]
USUAL, LARGE = CELLS[:2]


def result(cpu: float = 1, added: int = 10, **more: object) -> Json:
    memory = {"start_bytes": 20 * MIB, "peak_bytes": (20 + added) * MIB, "budget_bytes": 128 * MIB}
    return {"cpu_seconds": cpu, **memory, **more}


def clean_sweep() -> Json:
    both = {OURS: result(), ETCD: result(100, 1000)}
    return {cell.run_name(server): run for cell in CELLS for server, run in both.items()}


def flags_of(ours: Json, etcd: Json | None = None, usual: Json | None = None, cell: Cell = LARGE) -> list[str]:
    changed = {cell.run_name(OURS): ours, cell.run_name(ETCD): etcd, USUAL.run_name(OURS): usual}
    return flags(clean_sweep() | {name: run for name, run in changed.items() if run}, cell)


class Sweep(InDirectory):
    def test_failure_is_flagged_unless_etcd_fails_too(self) -> None:
        failed = result(failure="timed out")
        self.assertEqual(flags_of(failed), ["fails"])
        self.assertEqual(flags({LARGE.run_name(OURS): failed}, LARGE), ["fails"])
        self.assertEqual(flags_of(failed, etcd=failed), [])
        self.assertEqual(flags_of(result(2, 20), etcd=failed), [])

    def test_any_cost_above_that_of_etcd_is_flagged(self) -> None:
        self.assertEqual(flags_of(result(), etcd=result()), [])
        self.assertEqual(flags_of(result(cpu=1.01), etcd=result()), ["more CPU"])
        self.assertEqual(flags_of(result(added=11), etcd=result()), ["more memory"])

    def test_memory_beyond_the_budget_is_flagged_even_if_both_fail(self) -> None:
        self.assertEqual(flags_of(result(added=128)), [])
        failed = result(added=129, failure="timed out")
        self.assertEqual(flags_of(failed, etcd=failed), ["over budget"])

    def test_growth_beyond_the_work_and_the_noise_is_flagged(self) -> None:
        self.assertEqual(flags_of(result(15, 100)), [])
        self.assertEqual(flags_of(result(cpu=16)), ["CPU growth"])
        self.assertEqual(flags_of(result(added=100), usual=result(added=5)), ["memory growth"])
        self.assertEqual(flags_of(result(0.05, 8), usual=result(0.001, 0)), [])
        constant = replace(LARGE, shape=replace(LARGE.shape, is_proportional=False))
        self.assertEqual(flags_of(result(cpu=2), cell=constant), ["CPU growth"])

    def test_steps_have_the_size_and_the_slow_clients(self) -> None:
        cell = Cell(Shape("", 7, "put keys=N | get count=N; range"), Setting(has_slow_clients=True), 10)
        self.assertEqual(cell.steps(), ([SLOW_CLIENTS, "put keys=70"], ["get count=70", "range"]))

    def test_pod_has_the_budget_of_the_chart(self) -> None:
        (values,) = (ROOT / "packaging").rglob("values.yaml")
        self.assertIn(f"\n  limits: {{memory: {2 * POD_BUDGET_BYTES // MIB}Mi}}", values.read_text())

    def test_step_fails_on_a_wrong_response_and_on_none(self) -> None:
        self.stack.enter_context(mock.patch.object(measure, "STEP_SECONDS_MAX", 0))
        for script, seconds, message in (("echo wrong count >&2", 60, "wrong count"), ("read _", 0, "unfinished")):
            with (
                mock.patch.object(measure, "POLL_SECONDS", seconds),
                running("sh", "-c", f"read _; {script}", stderr=subprocess.STDOUT) as client,
                self.assertRaisesRegex(Failure, f"range: {message}"),
            ):
                measure.run_step(mock.Mock(members=[]), client, "range")

    def test_only_missing_runs_are_pending_unless_more_are_asked_for(self) -> None:
        runs = clean_sweep() | {LARGE.run_name(OURS): result(cpu=200)}
        del runs[USUAL.run_name(ETCD)]
        for redo, count in ((None, 1), ("flagged", 3), ("all", len(clean_sweep()))):
            self.assertEqual(len(pending(runs, CELLS, [OURS, ETCD], redo)), count, redo)

    def test_picture_frames_the_flagged_cells(self) -> None:
        runs = clean_sweep() | {LARGE.run_name(OURS): result(cpu=250)}
        marks = list(ElementTree.fromstring(report.picture(runs)).iter())
        framed = [marks[at + 1].text for at, mark in enumerate(marks) if mark.get("stroke")]
        self.assertEqual(framed, ["2.50", "0.03"])
