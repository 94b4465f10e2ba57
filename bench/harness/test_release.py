"""Tests of `scripts/bench release`: the choice of sizes on model servers, the runner, and what is published."""

import re
import unittest
from collections.abc import Callable
from dataclasses import replace
from unittest import mock
from xml.etree import ElementTree

from . import repeatable
from .__main__ import parse
from .figures import Figure, Json
from .machine import ROOT, Failure
from .network import ISOLATED
from .peers import PEERS
from .release import ladder, plan, publish, report, saturation, steps
from .runner import Runner
from .test_support import InDirectory

ETCD = "etcd 3.7.5"
MACHINE = {
    "time": "2026-01-01T00:00:00+00:00",
    "commit": "0" * 40,
    "changed": False,
    "cpu": "a CPU",
    "cores": 2,
    "kernel": "6.18",
    "memory_bytes": 24 << 30,
    "disk": {"file_system": "ext4", "device": "/dev/vda"},
    "sync": {"p50_us": 100, "p99_us": 200},
    "network": ISOLATED,
}
README = "before\n<!-- headlines: written by scripts/bench release -->\nstale\n<!-- end of headlines -->\nafter\n"


def trial(nodes: int, p99_ms: float = 10) -> Json:
    latency = {"calls": 1, "p99_us": p99_ms * 1000}
    return {
        "node_count": nodes,
        "seconds": 600,
        "heartbeats": latency,
        "event_delay": latency,
        "aborted": None,
        **dict.fromkeys(("watches_cancelled", "compactions", "stolen", "server_busy", "rss_bytes", "data_bytes"), 0),
    }


def search(p99_ms: Callable[[int], float]) -> list[Json]:
    trials: list[Json] = []
    while (rung := ladder.next_rung(trials)) is not None:
        nodes = ladder.nodes_at(1000, rung)
        trials.append(trial(nodes, p99_ms(nodes)) | {"rung": rung})
    return trials


def model_round(value: float) -> Json:
    run: Json = {}
    for figure in (figure for groups in report.GROUPS.values() for group in groups for figure in group.figures):
        parent, _, field = figure.path.rpartition(".")
        (run.setdefault(parent, {}) if parent else run)[field] = 0.5 if figure.unit == "%" else value
    return run


def model_results() -> Json:
    factors = {"ringd": 4, "ringd on epoll": 3, ETCD: 1}
    rounds = {name: [model_round(value * factor) for value in (900, 100, 200)] for name, factor in factors.items()}
    trials = {"ringd": search(lambda nodes: nodes / 30), ETCD: search(lambda nodes: nodes / 9)}
    beside_peers = rounds | {
        name: [model_round(value * factor) for value in (900, 100, 200)]
        for name, factor in zip(PEERS, (0.5, 0.25, 2), strict=True)
    }
    measured = {plan.THREE.name: trials} | {step.name: beside_peers for step in plan.PEER_STEPS}
    return {
        "format": publish.FORMAT,
        "quick": False,
        "machine": dict(MACHINE),
        "version": "ringd-0.3.0",
        "references": [ETCD],
        "peer_versions": {},
        "commands": ["scripts/bench release"],
        "steps": {step.name: measured.get(step.name, rounds) for step in plan.STEPS},
        "loads": {"reads": "one member", "everyday": "50 updates/s"},
        "finished": [step.name for step in plan.STEPS],
        "failures": [],
    }


class Ladder(unittest.TestCase):
    def test_search_climbs_until_a_size_fails(self) -> None:
        trials = search(lambda nodes: nodes / 25)
        self.assertEqual([each["node_count"] for each in trials], [1000, 1500, 2200, 3400])
        self.assertIs(ladder.sustained(trials), trials[-2])
        self.assertEqual(report.failure_cell(trials), "3 400 (tried 600 s)")

    def test_search_descends_from_a_size_that_is_too_large(self) -> None:
        trials = search(lambda nodes: nodes / 6)
        self.assertEqual([each["node_count"] for each in trials], [1000, 670, 440])
        self.assertIs(ladder.sustained(trials), trials[-1])
        self.assertEqual(report.failure_cell(trials), "670 (tried 600 s)")

    def test_search_ends_if_every_size_passes_or_fails(self) -> None:
        passed, failed = search(lambda _: 10), search(lambda _: 200)
        self.assertEqual([len(passed), len(failed)], [ladder.TRIALS_MAX] * 2)
        self.assertEqual(report.failure_cell(passed), "none tried")
        self.assertIsNone(ladder.sustained(failed))

    def test_aborted_trial_is_not_sustained(self) -> None:
        self.assertIsNone(ladder.sustained([trial(1000) | {"aborted": "late"}]))


class Running(InDirectory):
    def run_steps(self, results: Json, rounds: mock.Mock, minutes: float = 0, nodes_max: int = 10**6) -> Json:
        runner = replace(self.runner(minutes=minutes), results=results)
        arguments = parse("release", ["--three-nodes=1000,1000", "--steal-retries=0"])
        trials = mock.MagicMock()
        trials().__enter__().run = lambda nodes: trial(nodes, nodes / 25)
        trials().__enter__().fits = lambda nodes: nodes <= nodes_max
        measure = mock.Mock(side_effect=lambda _, step, name: getattr(rounds, step.name)(name))
        with mock.patch.multiple(steps, measure_round=measure, Trials=trials):
            steps.Steps(runner, arguments).run([plan.Short("reads", 1, {}), plan.THREE, plan.Short("put", 1, {})])
        return publish.read(self.folder / "results.json")

    def test_resume_runs_only_the_steps_that_failed_or_had_no_time(self) -> None:
        rounds = mock.Mock(**{"reads.side_effect": OSError("broken"), "put.return_value": {"rate": 1}})
        results = self.run_steps(model_results() | {"steps": {}, "finished": []}, rounds, minutes=9)
        self.assertEqual(results["finished"], ["put"])
        rounds.reads = lambda _: {"rate": 1}
        results = self.run_steps(results, rounds)
        self.assertEqual(results["finished"], ["put", "reads", "three"])
        self.assertEqual([call.args[0] for call in rounds.put.call_args_list], ["ringd", ETCD] * 3)
        self.assertIn("error: reads on ringd", report.machine_list(results))

    def test_size_beyond_the_disk_is_not_tried(self) -> None:
        rounds = mock.Mock(**{f"{step}.return_value": {"rate": 1} for step in ("reads", "put")})
        for nodes_max, sizes in ((2000, [1000, 1500]), (500, [])):
            results = self.run_steps(model_results() | {"steps": {}, "finished": []}, rounds, nodes_max=nodes_max)
            self.assertEqual([each["node_count"] for each in results["steps"]["three"]["ringd"]], sizes)
            self.assertEqual("three" in results["finished"], bool(sizes))


class Saturation(InDirectory):
    def run_paced(self, etcd_busy: Callable[[int], float]) -> tuple[Json, list[int]]:
        """Returns the results, and the rate of each round."""
        rates = []

        def measure(_: object, step: plan.Short, name: str) -> Json:
            rate = step.workloads[""].rate
            rates.append(rate)
            return {"p50_us": rate, "server_busy": etcd_busy(rate) * (name == ETCD)}

        results = model_results() | {"steps": {}, "finished": []}
        with mock.patch.object(steps, "measure_round", measure):
            chosen = [step for step in plan.STEPS if step.name == "everyday"]
            steps.Steps(replace(self.runner(), results=results), parse("release", ["--steal-retries=0"])).run(chosen)
        return results, rates

    def test_both_servers_get_the_highest_rate_that_saturates_neither(self) -> None:
        results, rates = self.run_paced(lambda rate: rate / 60)
        self.assertEqual(rates, [100] * 2 + [50] * 2 + [25] * 10)
        self.assertIn("25 updates/s | 0.025 ms | 0.025 ms |", report.headline_table(results))
        self.assertIn("| CPU | 0 % (0–0) | 41.7 % (41.7–41.7) |", report.perf_regions(results)["load"])
        self.assertNotIn("saturated", report.machine_list(results))

    def test_latency_of_a_saturated_server_is_named_and_is_no_headline(self) -> None:
        results, _ = self.run_paced(lambda _: 0.95)
        self.assertIn("latencies of a saturated server: everyday", report.machine_list(results))
        self.assertNotIn("p50", report.headline_table(results) + report.headline_image(results))

    def test_results_without_the_check_have_no_such_headline(self) -> None:
        results = model_results()
        del results["loads"]
        self.assertEqual(report.saturated_steps(results), ["reads", "everyday"])

    def test_backlog_or_any_busy_workload_saturates(self) -> None:
        idle = {"server_busy": 0.1, "is_behind": False}
        runs = (idle, idle | {"is_behind": True}, {"get": idle, "many": idle | {"server_busy": 0.8}})
        self.assertEqual(list(map(saturation.is_saturated, runs)), [False, True, True])

    def test_server_that_completes_too_few_updates_is_behind(self) -> None:
        paced, reads = plan.paced(100).workloads[""], plan.reads(3, "").workloads["get"]
        runner, cluster = self.runner(), mock.Mock(members=[])
        for share, is_behind in ((0.98, False), (0.5, True)):
            updates = share * plan.APISERVER_RATE * runner.settings.seconds
            with (
                mock.patch.object(plan.Paced, "update", return_value={"rate": 100 * share}),
                mock.patch.object(plan.apiserver, "measure", return_value={"reads": 1, "updates": updates}),
            ):
                for workload in (paced, reads):
                    self.assertEqual(workload.measure(runner, cluster)["is_behind"], is_behind)

    def test_cpu_use_is_that_of_the_members_together(self) -> None:
        now = 0.0

        def load() -> Json:
            nonlocal now
            now = 4.0
            return {"reads": 1}

        members = [mock.Mock(cpu_seconds=lambda: now / 8)] * 3
        with mock.patch.object(saturation, "time", mock.Mock(monotonic=lambda: now)):
            self.assertEqual(saturation.with_server_busy(members, 5, load), {"reads": 1, "server_busy": 0.375})


class Headlines(InDirectory):
    def run_steps(self, *words: str) -> tuple[Json, set[tuple[object, ...]]]:
        """Returns the results, and the step, server, seconds and last flag of the rounds."""
        rounds = set()

        def measure(runner: Runner, step: plan.Short, name: str) -> Json:
            rounds.add((step.name, name, runner.settings.seconds, *getattr(step.workloads.get(""), "flags", ())[-1:]))
            return {"rate": 1}

        def probe(_runner: Runner, name: str, _workload: object) -> Json:
            return {"streams": 16 if name == ETCD else 256}

        results = model_results() | {"steps": {}, "finished": []}
        chosen = [step for step in plan.STEPS if step.name in ("pods", "mixed", "killed")]
        with mock.patch.object(steps, "measure_round", measure), mock.patch.object(repeatable, "probe_streams", probe):
            steps.Steps(replace(self.runner(), results=results), parse("release", list(words))).run(chosen)
        return results, rounds

    def test_headline_has_five_long_rounds_at_each_servers_best_concurrency(self) -> None:
        results, rounds = self.run_steps()
        self.assertEqual([len(results["steps"][step][ETCD]) for step in ("pods", "mixed", "killed")], [5, 3, 5])
        expected = {("pods", "ringd", 20, 256), ("pods", ETCD, 20, 16), ("mixed", ETCD, 4, 1), ("killed", ETCD, 4)}
        self.assertLessEqual(expected, rounds)
        self.assertIn(f"chosen by probes: ringd 768, {ETCD} 48", report.machine_list(results))

    def test_options_shorten_the_headlines(self) -> None:
        results, rounds = self.run_steps("--rounds=2", "--seconds=3", "--no-probes")
        self.assertEqual(len(results["steps"]["pods"][ETCD]), 2)
        self.assertIn(("pods", ETCD, 3), rounds)

    def test_lead_is_the_range_of_the_rounds_and_is_never_rounded_up(self) -> None:
        runs = [[{"value": value} for value in each] for each in ((799, 2000), (100, 200))]
        cells = [report.lead_cell(runs, Figure("", "value", unit)) for unit in ("/s", "ms")]
        self.assertEqual(cells, ["7.9–10×", "0.1–0.12×"])
        self.assertIn("| 800/s | 200/s | 4–4× |", report.headline_table(model_results()))

    def test_round_that_kept_its_steal_time_is_named(self) -> None:
        results = model_results()
        results["steps"]["pods"] = {"ringd": [{"steal": 0.05}, {"steal": 0.01}]}
        self.assertIn("2 % steal time: pods (1 of 2, up to 5.0 %)", report.disturbed_rounds(results))


class Publishing(InDirectory):
    def setUp(self) -> None:
        super().setUp()
        self.original = (ROOT / "PERF.md").read_text()
        self.perf, self.readme = self.folder / "PERF.md", self.folder / "README.md"
        self.perf.write_text(self.original)
        self.readme.write_text(README)

    def test_regions_get_medians_and_the_text_around_them_stays(self) -> None:
        publish.write(model_results(), self.folder)
        self.assertIn("epoll | updates | 600/s (300–2 700) | 200/s (100–900) |", self.perf.read_text())
        self.assertIn("| nodes sustained | 2 200 | 670 |", self.perf.read_text())
        self.assertIn("mutual TLS | 800/s | 200/s |", self.readme.read_text())
        region = re.compile(r"<!-- (\w+): written by scripts/bench release.*?end of \1 -->", re.DOTALL)
        for path, before in ((self.perf, self.original), (self.readme, README)):
            self.assertEqual(region.sub("", path.read_text()), region.sub("", before))

    def test_headline_on_nodes_names_their_pods_and_the_shared_cores(self) -> None:
        table = report.headline_table(model_results())
        self.assertRegex(table, r"nodes of 30 pods of 10 KB .* share two cores, mutual TLS \| 2 200 \| 670 \|")

    def test_headline_has_the_lead_over_the_best_peer_only_if_all_were_measured(self) -> None:
        results = model_results()
        table = report.headline_table(results)
        self.assertIn("one member on one core | 800/s | 200/s | 4–4× | 2–2× (kine in memory) |", table)
        self.assertIn("at a time | 0.8 ms | 0.2 ms | 0.25–0.25× | 0.062–0.062× (kine on SQLite) |", table)
        self.assertIn("mutual TLS | 800/s | 200/s | 4–4× | – |", table)
        results["steps"]["peers-gets"] = results["steps"]["peers-gets"] | {"T4": []}
        self.assertRegex(report.headline_table(results), r"Gets of pods .* 4–4× \| – \|")

    def test_bars_are_proportional_to_their_figures(self) -> None:
        publish.write(model_results(), self.folder)
        panels = ElementTree.parse(self.folder / publish.CHART).findall("{*}g")
        self.assertEqual(len(panels), len(report.HEADLINES))
        ours, theirs = (float(bar.attrib["width"]) for bar in panels[2].findall("{*}rect"))
        self.assertEqual(ours / theirs, 4)

    def test_unfinished_step_is_named_and_loses_its_earlier_figures(self) -> None:
        results = model_results()
        publish.write(results, self.folder)
        results["finished"].remove("pods")
        publish.write(results, self.folder)
        self.assertIn("unfinished steps: pods", self.perf.read_text())
        self.assertNotRegex(self.perf.read_text() + self.readme.read_text(), r"pods, full load \||core, mutual TLS")

    def test_refusal_changes_no_document(self) -> None:
        self.readme.write_text("# ringd\n")
        changes = {"smoke test": {"quick": True}, "namespace": {"machine": {"network": "host"}}, "no region": {}}
        for reason, change in changes.items():
            self.assertRaisesRegex(Failure, reason, publish.write, model_results() | change, self.folder)
        self.assertEqual(self.perf.read_text(), self.original)
