# Prometheus alert rules for ringd, its continuous backup and its replicator.
#
# Give each cluster, backup and standby cluster a job of its own. Every series has a matcher on `job` that selects all
# jobs. Replace it to narrow the rules, as the chart does. A process or a standby learner counts as missing for a week
# after Prometheus has last seen it.
groups:
  - name: ringd
    rules:
      - alert: RingdTargetDown
        expr: >-
          up{job!=""} == 0
          and on (namespace, job) count_over_time(etcd_server_has_leader{job!=""}[1d])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          manual: docs/runbooks/member-down.md
      - alert: RingdNoLeader
        expr: etcd_server_has_leader{job!=""} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader, or waits to join; /readyz has the reason"
          manual: docs/runbooks/lost-quorum.md
      - alert: RingdApplyStalled
        expr: ringd_apply_stalled{job!=""} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has applied no write for a minute"
          manual: docs/runbooks/member-down.md
      - alert: RingdAlarmRaised
        expr: etcd_debugging_server_alarms{job!=""} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports an alarm"
          manual: docs/runbooks/README.md
      - alert: RingdDiskFull
        expr: ringd_disk_full{job!=""} == 1
        labels: {severity: critical}
        annotations:
          summary: "the disk of {{ $labels.instance }} is full"
          manual: docs/runbooks/disk-full.md
      - alert: RingdOutOfService
        expr: ringd_out_of_service{job!=""} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot serve, and sends its clients to the other members"
          manual: docs/runbooks/member-down.md
      - alert: RingdOutOfSpace
        expr: ringd_out_of_space{job!=""} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is out of space, which raises no alarm while a quorum has space"
          manual: docs/runbooks/database-full.md
      - alert: RingdQuotaNearlyFull
        expr: ringd_data_bytes{job!=""} / (etcd_server_quota_backend_bytes{job!=""} > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 80 % of its quota"
          manual: docs/runbooks/database-full.md
      - alert: RingdCreationsRefused
        expr: increase(ringd_refused_writes_total{job!="",reason="creation"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses new keys, because live data has nearly filled its quota"
          manual: docs/runbooks/database-full.md
      - alert: RingdPrefixQuotaNearlyFull
        expr: >-
          ringd_quota_used_bytes{job!=""} / ringd_quota_limit_bytes{job!=""} > 0.9
          or ringd_quota_used_keys{job!=""} / ringd_quota_limit_keys{job!=""} > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.prefix }} uses over 90 % of its quota"
          manual: docs/runbooks/prefix-full.md
      - alert: RingdMemoryLow
        expr: ringd_memory_used_bytes{job!="", share=~"index|answers|reads"} / ringd_memory_limit_bytes{job!=""} > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 90 % of the memory for {{ $labels.share }}"
          manual: docs/runbooks/memory-low.md
      - alert: RingdDiskSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job!=""}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "one WAL sync in a hundred takes over 100 ms on {{ $labels.instance }}"
          manual: docs/runbooks/slow-disk.md
      - alert: RingdWritesSlow
        expr: >-
          sum without (part) (ringd_recent_write_seconds{job!=""}) > 0.025
          and ringd_recent_writes{job!=""} >= 20
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "writes at {{ $labels.instance }} take over 25 ms on average; ringctl status names the cause"
          manual: docs/runbooks/slow-writes.md
      - alert: RingdCpuStarved
        expr: ringd_recent_cpu_stall_seconds{job!=""} >= 3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is throttled, or waits for a CPU"
          manual: docs/runbooks/slow-writes.md
      - alert: RingdClientLockedOut
        expr: increase(ringd_tls_refused_handshakes_total{job!="", port="client", reason!="other"}[5m]) > 0
        for: 6m
        labels: {severity: critical}
        annotations:
          summary: "TLS handshakes at {{ $labels.instance }} keep failing: {{ $labels.reason }}"
          manual: docs/runbooks/certificate-expiry.md
      - alert: RingdClientInadmissible
        expr: ringd_tls_inadmissible_clients{job!=""} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} would refuse a connected client's next connection"
          manual: docs/runbooks/certificate-expiry.md
      - alert: RingdClientCertificateExpires
        expr: ringd_tls_client_expiry_timestamp_seconds{job!=""} - time() < 28 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the certificate of a client of {{ $labels.instance }} expires within 28 days"
          manual: docs/runbooks/certificate-expiry.md
      - alert: RingdCorruptionFound
        expr: increase(ringd_scrub_findings_total{job!=""}[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: "the scrubber has found corruption on {{ $labels.instance }}"
          manual: docs/runbooks/corrupt-member.md
      - alert: RingdDataDiffers
        expr: ringd_data_differs{job!=""} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found that the members' data differs"
          manual: docs/runbooks/corrupt-member.md
      - alert: RingdMemberRepaired
        expr: increase(ringd_repairs_total{job!=""}[1d]) > 0 or ringd_repair_in_progress{job!=""} == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} was repaired, or waits for a repair"
          manual: docs/runbooks/corrupt-member.md
      - alert: RingdScrubOverdue
        expr: >-
          time() - ringd_scrub_last_pass_timestamp_seconds{job!=""} > 86400
          and time() - process_start_time_seconds{job!=""} > 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has completed no scrub for a day"
          manual: docs/runbooks/corrupt-member.md
      - alert: RingdNoStandbyLearnerLeft
        expr: >-
          max by (namespace, job) (max_over_time(ringd_cluster_members{job!="", role="standby"}[7d])) > 0
          unless max by (namespace, job) (ringd_cluster_members{job!="", role="standby"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} had a standby learner, and has none now"
          manual: docs/runbooks/lost-member.md
  - name: ringd-copies
    rules:
      - alert: RingdBackupStale
        expr: ringd_backup_age_seconds{job!=""} > 60
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "the backup of {{ $labels.job }} is over a minute old"
          manual: docs/runbooks/backup-stale.md
      - alert: RingdBackupMissing
        expr: >-
          count by (namespace, job) (count_over_time(ringd_backup_age_seconds{job!=""}[7d]))
          unless count by (namespace, job) (ringd_backup_age_seconds{job!=""})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "the backup process of {{ $labels.job }} is gone"
          manual: docs/runbooks/backup-stale.md
      - alert: RingdBackupHistoryBroke
        expr: ringd_backup_break_age_seconds{job!=""} < 3600
        labels: {severity: warning}
        annotations:
          summary: "the backup of {{ $labels.job }} began a new timeline; the cluster may have lost its data"
          manual: docs/runbooks/backup-stale.md
      - alert: RingdBackupUnproven
        expr: >-
          ringd_backup_proof_failed{job!=""} > 0
          or time() - (ringd_backup_last_proof_timestamp_seconds{job!=""} != 0) > 2 * 86400
          or ringd_backup_last_proof_timestamp_seconds{job!=""}
          + ringd_backup_last_proof_timestamp_seconds{job!=""} offset 6h == 0
        labels: {severity: critical}
        annotations:
          summary: "the backup of {{ $labels.job }} has failed its proof, or has not passed one in time"
          manual: docs/runbooks/backup-stale.md
      - alert: RingdStandbyClusterLags
        expr: min by (namespace, job) (ringd_replicate_lag_seconds{job!=""}) > 60
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the standby cluster of {{ $labels.job }} is over a minute behind"
          manual: docs/runbooks/standby-lag.md
      - alert: RingdReplicatorMissing
        expr: >-
          count by (namespace, job) (count_over_time(ringd_replicate_lag_seconds{job!=""}[7d]))
          unless count by (namespace, job) (ringd_replicate_lag_seconds{job!=""})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the replicators of {{ $labels.job }} are gone"
          manual: docs/runbooks/standby-lag.md
      - alert: RingdSourceFenced
        expr: ringd_backup_source_fenced{job!=""} > 0 or ringd_replicate_source_fenced{job!=""} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "keys that {{ $labels.instance }} follows have moved to another cluster"
          manual: docs/runbooks/fenced.md
