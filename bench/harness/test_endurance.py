"""Tests of the endurance run's plan, supervision, verdicts and publication."""

import contextlib
import io
import itertools
import json
import random
import signal
from xml.etree import ElementTree

from .endurance import faults, journal, plot
from .endurance.command import render
from .endurance.comparison import fingerprint
from .endurance.journal import Record
from .endurance.process import Supervised
from .endurance.verdicts import COPIES, MIB, PROCESSES, Results, report
from .machine import Failure
from .test_support import InDirectory


def healthy_run(seconds: int = 3600) -> Results:
    """Its resources rise during the warm-up, and then follow a sawtooth."""
    machine = {"cores": 2, "load_at_start": 0.0}
    records: list[Record] = [{"kind": "start", "time": 0, "nodes": 1000, "machine": machine}]
    for at in range(10, seconds + 1, 10):
        size = (min(at, 600) // 10 + at % 70) * MIB
        processes = {name: {"pid": 1, "memory": size, "disk": size, "descriptors": 40} for name in PROCESSES}
        records.append({"kind": "sample", "time": at, "processes": processes})
        has_fault = at % 60 == 20
        latency = 2_000_000 if has_fault else 8000
        window = {"calls": 100, "failed": int(has_fault), "p99_us": latency, "histogram_us": {str(latency): 100}}
        records.append({"kind": "window", "time": at, **window})
        if has_fault:
            records.append({"kind": "fault", "name": "freeze", "began": at - 8, "time": at})
    copy = {"kind": "copy", "time": seconds, "keys": 5, "sha256": "a", "hash": 1, "compact_revision": 2}
    records += [{"name": name, **copy} for name in COPIES]
    records.append({"kind": "verified", "time": seconds, "acknowledged": 500_000, "unknown": 3})
    return Results([*records, {"kind": "end", "time": seconds}])


class Endurance(InDirectory):
    def exit_code(self, records: list[Record]) -> int:
        lines = "".join(json.dumps(record) + "\n" for record in records)
        (self.folder / journal.FILE_NAME).write_text(lines + '{"kind": "sam')
        with contextlib.redirect_stdout(io.StringIO()):
            return render(self.folder)

    def test_warm_up_and_sawtooth_pass(self) -> None:
        self.assertEqual(self.exit_code(healthy_run().records), 0)

    def test_planted_leak_fails(self) -> None:
        for resource, per_minute in (("memory", MIB / 2), ("disk", MIB / 2), ("descriptors", 0.2)):
            results = healthy_run()
            for sample in results.of("sample"):
                sample["processes"]["m1"][resource] += per_minute * sample["time"] / 60
            self.assertEqual([(each.process, each.resource) for each in results.growing()], [("m1", resource)])
            self.assertEqual(self.exit_code(results.records), 1)
            self.assertIn(f"FAILED: {resource} of m1 grew", report(results))

    def test_planted_difference_fails(self) -> None:
        for name, field in (("m3", "hash"), ("standby", "sha256"), ("restored", "sha256")):
            results = healthy_run()
            results.of("copy")[COPIES.index(name)][field] *= 2
            self.assertEqual(results.failures(), [f"{name} differs from m1 in {field}"])
            self.assertEqual(self.exit_code(results.records), 1)

    def test_fingerprint_covers_every_field(self) -> None:
        entry = {"key": "YQ==", "value": "Yg==", "create_revision": 2, "mod_revision": 3, "version": 2, "lease": 7}
        entries = [entry, *({**entry, field: 9} for field in entry)]
        self.assertEqual(len({fingerprint(json.dumps({"kvs": [each]}))["sha256"] for each in entries}), len(entries))

    def test_missing_evidence_fails(self) -> None:
        for kind in ("sample", "copy", "verified", "end"):
            self.assertEqual(self.exit_code([each for each in healthy_run().records if each["kind"] != kind]), 1, kind)

    def test_failure_fails_and_warning_does_not(self) -> None:
        for kind, status in (("failure", 1), ("warning", 0)):
            self.assertEqual(self.exit_code([*healthy_run().records, {"kind": kind, "message": "x"}]), status)

    def test_p99_is_reported_with_and_without_faults(self) -> None:
        self.assertEqual(healthy_run().p99(with_faults=False), "8 → 8 ms")
        self.assertEqual(healthy_run().p99(with_faults=True), "2000 → 2000 ms")

    def test_slow_windows_are_counted_by_their_fault(self) -> None:
        results = healthy_run()
        text = " ".join(report(results).split())
        self.assertIn("In 60 of 360 windows it was above 1 s, and up to 2.0 s: all with a member frozen", text)
        results.of("fault")[0]["name"] = "kill"
        results.of("window")[4]["p99_us"] = 3_000_000
        causes = "59 with a member frozen or cut off, 1 with the fault `kill`, 1 between faults."
        self.assertIn(causes, Results(results.records).slow_windows())

    def test_client_is_blamed_only_for_slow_windows_of_a_silent_member(self) -> None:
        results = healthy_run()
        self.assertIn("every third call", results.slow_windows())
        for fault in results.of("fault"):
            fault["name"] = "kill"
        self.assertNotIn("every third call", Results(results.records).slow_windows())
        for window in results.of("window"):
            window["p99_us"] = 8000
        self.assertIn("No 10-second window", results.slow_windows())

    def test_plan_is_seeded_covers_both_roles_and_spares_the_survivor(self) -> None:
        plan, again, other = (list(itertools.islice(faults.plan(seed), 60)) for seed in (1, 1, 2))
        self.assertEqual(plan, again)
        self.assertNotEqual(plan, other)
        wanted = {("kill", None), *itertools.product(faults.INJECTIONS, (True, False))}
        self.assertEqual({(fault.name, fault.on_leader) for fault in plan}, wanted)
        self.assertEqual({fault.name for fault in plan if fault.victim == faults.SURVIVOR}, {"freeze", "partition"})

    def test_corruption_hits_only_blocks_with_data(self) -> None:
        file = self.folder / "file"
        file.write_bytes(bytes(8192) + b"\xff" * 8192)
        faults.flip_bits(file, 4, random.Random(1))
        self.assertEqual([file.read_bytes().count(byte) for byte in (0, 0xFF)], [8192, 8190])

    def test_only_an_unplanned_exit_is_a_failure(self) -> None:
        process = Supervised(self.folder / "sleeper", self.folder, 0)
        process.command = ["sleep", "600"]
        process.start()
        self.addCleanup(process.kill)
        with process.stopped(signal.SIGKILL):
            process.supervise()
            self.assertIsNone(process.sample())
        process.process.kill()
        process.process.wait()
        self.assertRaisesRegex(Failure, "exited by itself", process.supervise)
        self.assertIsNotNone(process.sample())

    def test_plot_has_a_line_for_each_process_and_resource(self) -> None:
        image = ElementTree.fromstring(plot.svg(healthy_run()))
        self.assertEqual(len(image.findall("*/{*}polyline")), 3 * len(PROCESSES))
