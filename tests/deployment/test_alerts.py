"""Runs the alert rules under promtool, as the packages ship them and as the chart renders them."""

import json
import tempfile
import unittest
from pathlib import Path

import yaml

from tools import ALL_OPTIONS, CHART, ROOT, TARGET, Json, render, run

PROMTOOL = TARGET / "promtool/promtool"
RULES = yaml.safe_load((CHART / "files/ringd-alerts.yaml").read_text())
# The series of a healthy deployment, with a sample a minute in promtool's notation.
HEALTHY = {
    "up": "1+0x20",
    "process_start_time_seconds": "-200000+0x20",
    "etcd_server_has_leader": "1+0x19 0",
    "etcd_debugging_server_alarms": "0+0x20",
    "ringd_data_bytes": "79+0x20",
    'ringd_refused_writes_total reason="creation"': "3+0x20",
    "etcd_server_quota_backend_bytes": "100+0x20",
    'etcd_disk_wal_fsync_duration_seconds_bucket le="0.064"': "0+100x20",
    'etcd_disk_wal_fsync_duration_seconds_bucket le="0.256"': "0+100x20",
    'etcd_disk_wal_fsync_duration_seconds_bucket le="+Inf"': "0+100x20",
    "ringd_recent_writes": "20+0x20",
    'ringd_recent_write_seconds part="own-disk"': "0.012+0x20",
    'ringd_recent_write_seconds part="peers"': "0.012+0x20",
    "ringd_recent_cpu_stall_seconds": "2+0x20",
    'ringd_tls_refused_handshakes_total port="client", reason="unknown-ca"': "5+0x20",
    "ringd_tls_inadmissible_clients": "0+0x20",
    "ringd_tls_client_expiry_timestamp_seconds": "2500000+0x20",
    "ringd_apply_stalled": "0+0x20",
    "ringd_disk_full": "0+0x20",
    "ringd_out_of_service": "0+0x20",
    "ringd_out_of_space": "0+0x20",
    "ringd_quota_used_bytes": "89+0x20",
    "ringd_quota_limit_bytes": "100+0x20",
    "ringd_quota_used_keys": "89+0x20",
    "ringd_quota_limit_keys": "100+0x20",
    'ringd_memory_used_bytes share="index"': "89+0x20",
    'ringd_memory_limit_bytes share="index"': "100+0x20",
    "ringd_scrub_findings_total": "0+0x20",
    "ringd_scrub_last_pass_timestamp_seconds": "-80000+0x20",
    "ringd_repairs_total": "1+0x20",
    "ringd_data_differs": "0+0x20",
    "ringd_repair_in_progress": "0+0x20",
    'ringd_cluster_members role="standby"': "1+0x20",
    "ringd_backup_age_seconds": "5+0x20",
    "ringd_backup_break_age_seconds": "4000+60x20",
    "ringd_backup_source_fenced": "0+0x20",
    'ringd_replicate_lag_seconds instance="active"': "1+0x20",
    "ringd_replicate_source_fenced": "0+0x20",
}
# One series that differs from those, and the only alert that it fires.
CASES = [
    ("up", "1 0+0x19", "TargetDown"),
    ("etcd_server_has_leader", "0+0x20", "NoLeader"),
    ("etcd_debugging_server_alarms", "1+0x20", "AlarmRaised"),
    ("ringd_data_bytes", "81+0x20", "QuotaNearlyFull"),
    ('ringd_refused_writes_total reason="creation"', "3+1x20", "CreationsRefused"),
    ('ringd_refused_writes_total reason="memory"', "3+1x20", None),
    ("etcd_server_quota_backend_bytes", "0+0x20", None),
    ('etcd_disk_wal_fsync_duration_seconds_bucket le="0.064"', "0+90x20", "DiskSlow"),
    ('ringd_recent_write_seconds part="peers"', "0.014+0x20", "WritesSlow"),
    ("ringd_recent_cpu_stall_seconds", "3+0x20", "CpuStarved"),
    ('ringd_tls_refused_handshakes_total port="client", reason="unknown-ca"', "5+1x20", "ClientLockedOut"),
    ('ringd_tls_refused_handshakes_total port="client", reason="unknown-ca"', "5+0x14 6+0x5", None),
    ('ringd_tls_refused_handshakes_total port="client", reason="other"', "5+1x20", None),
    ("ringd_tls_inadmissible_clients", "1+0x20", "ClientInadmissible"),
    ("ringd_tls_client_expiry_timestamp_seconds", "172800+0x20", "ClientCertificateExpires"),
    ("ringd_apply_stalled", "1+0x20", "ApplyStalled"),
    ("ringd_disk_full", "1+0x20", "DiskFull"),
    ("ringd_out_of_service", "1+0x20", "OutOfService"),
    ("ringd_out_of_space", "1+0x20", "OutOfSpace"),
    ("ringd_quota_used_bytes", "91+0x20", "PrefixQuotaNearlyFull"),
    ("ringd_quota_used_keys", "91+0x20", "PrefixQuotaNearlyFull"),
    ('ringd_memory_used_bytes share="index"', "91+0x20", "MemoryLow"),
    ("ringd_scrub_findings_total", "0 1+0x19", "CorruptionFound"),
    ("ringd_scrub_last_pass_timestamp_seconds", "-90000+0x20", "ScrubOverdue"),
    ("ringd_repairs_total", "1 2+0x19", "MemberRepaired"),
    ("ringd_data_differs", "1+0x20", "DataDiffers"),
    ("ringd_repair_in_progress", "1+0x20", "MemberRepaired"),
    ('ringd_cluster_members role="standby"', "1 0+0x19", "NoStandbyLearnerLeft"),
    ('ringd_cluster_members role="standby"', "0+0x20", None),
    ("ringd_backup_age_seconds", "5+60x20", "BackupStale"),
    ("ringd_backup_age_seconds", "5 stale", "BackupMissing"),
    ("ringd_backup_break_age_seconds", "0+60x20", "BackupHistoryBroke"),
    ("ringd_backup_proof_failed", "1+0x20", "BackupUnproven"),
    ("ringd_backup_last_proof_timestamp_seconds", "-200000+0x20", "BackupUnproven"),
    ("ringd_backup_last_proof_timestamp_seconds", "-100000+0x20", None),
    ("ringd_backup_last_proof_timestamp_seconds", "0+0x20", None),
    ("ringd_backup_source_fenced", "1+0x20", "SourceFenced"),
    ('ringd_replicate_lag_seconds instance="active"', "1+60x20", "StandbyClusterLags"),
    ('ringd_replicate_lag_seconds instance="active"', "1 stale", "ReplicatorMissing"),
    ('ringd_replicate_lag_seconds instance="spare"', "1+60x20", None),
    ("ringd_replicate_source_fenced", "1+0x20", "SourceFenced"),
]


def scenario(series: str, values: str, alert: str | None, namespace: str = "test") -> Json:
    inputs = []
    for key, samples in (HEALTHY | {series: values}).items():
        name, _, labels = key.partition(" ")
        job = "ringd-backup" if name.startswith("ringd_backup") else "ringd-headless"
        inputs.append({"series": f'{name}{{namespace="{namespace}", job="{job}", {labels}}}', "values": samples})
    expected = [{"labels": f'{{alertname="Ringd{alert}"}}', "value": 1}] if alert else []
    firing = {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": "20m", "exp_samples": expected}
    return {"name": f"{series}: {values}", "interval": "1m", "input_series": inputs, "promql_expr_test": [firing]}


def check(rules: Json, scenarios: list[Json]) -> None:
    directory = Path(tempfile.mkdtemp())
    (directory / "rules").write_text(json.dumps(rules))
    (directory / "tests").write_text(json.dumps({"rule_files": ["rules"], "tests": scenarios}))
    run(PROMTOOL, "check", "rules", directory / "rules")
    run(PROMTOOL, "test", "rules", directory / "tests")


class Alerts(unittest.TestCase):
    def test_each_fault_fires_only_its_alert(self) -> None:
        check(RULES, [scenario(*case) for case in CASES])

    def test_backup_that_never_passes_a_proof_fires_after_six_hours(self) -> None:
        series = {"series": 'ringd_backup_last_proof_timestamp_seconds{job="backup"}', "values": "0+0x400"}
        alert = 'count(ALERTS{alertstate="firing", alertname="RingdBackupUnproven"})'
        firing = {"expr": alert, "eval_time": "390m", "exp_samples": [{"labels": "{}", "value": 1}]}
        check(RULES, [{"interval": "1m", "input_series": [series], "promql_expr_test": [firing]}])

    def test_rules_of_a_release_ignore_others_and_expect_its_backup(self) -> None:
        rules = render({}, "--values", ALL_OPTIONS)["PrometheusRule/ringd"]["spec"]
        fault = ("ringd_disk_full", "1+0x20")
        check(rules, [scenario(*fault, "DiskFull"), scenario(*fault, "BackupMissing", namespace="other")])

    def test_each_rule_has_a_case_the_job_matcher_and_a_runbook(self) -> None:
        for rule in (rule for group in RULES["groups"] for rule in group["rules"]):
            self.assertIn(rule["alert"], [f"Ringd{alert}" for _, _, alert in CASES])
            self.assertNotRegex(rule["expr"], r'\b(up|(ringd|etcd|process)_\w+)\b(?!\{job!="")')
            self.assertIn(ROOT / rule["annotations"]["manual"], list(ROOT.glob("docs/runbooks/*.md")))
