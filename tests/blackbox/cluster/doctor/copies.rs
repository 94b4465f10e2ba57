//! Standby clusters and continuous backups, whose processes alone know their lag.

use super::harness::{DOCTOR, PATIENT, RINGD, Ringctl, start};
use crate::standby_cluster::harness::Replicator;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::thread;

#[test]
fn standby_cluster_passes_only_by_its_replicators_word() {
    let [source, standby] = [(); 2].map(|()| start(&[RINGD], &[]));
    let replicator = Replicator::synced(&source.members[0], &standby.members[0], "");
    let url = format!("--copy-urls={}", replicator.metrics_address());
    let at_source = Ringctl::at(&source.members[0]).with(&url);
    let passes_copies = |ringctl: &Ringctl| {
        ringctl.prints(DOCTOR, 0, &["No findings"]);
        let report = ringctl.with(PATIENT).json(DOCTOR);
        assert!(report["passed"].to_string().contains("\"copies\""), "{report}");
    };
    passes_copies(&at_source);
    let at_standby = Ringctl::at(&standby.members[0]);
    at_standby.finds(&["The cluster is a standby", "follows all keys"]);
    let at_standby = at_standby.with("--skip=role");
    at_standby.prints(DOCTOR, 2, &["UNCHECKED copies", "--copy-urls"]);
    passes_copies(&at_standby.with(&url));
    drop(standby);
    at_source.finds(&["takes no batches"]);
    drop(replicator);
    at_source.finds(&["A replicator or backup is gone"]);
}

/// A real process would take a minute to lag by one.
#[test]
fn metrics_of_copies_are_judged_as_by_the_alerts() {
    let cluster = start(&[RINGD], &[]);
    let (replicator, backup) = ("ringd_replicate_following 1\n", "ringd_backup_cluster_up 1\n");
    for (program, series, expected) in [
        (replicator, "ringd_replicate_lag_seconds 61", "A standby cluster lags"),
        (replicator, "ringd_replicate_lag_seconds +Inf", "has not caught up"),
        (replicator, "ringd_replicate_source_fenced 1", "keys that have moved"),
        (backup, "ringd_backup_age_seconds 61", "A backup is stale"),
        (backup, "ringd_backup_break_age_seconds 5", "began a new timeline"),
        (backup, "ringd_backup_proof_failed 1", "the last proof failed"),
        (
            backup,
            "ringd_backup_last_proof_timestamp_seconds 5",
            "no proof has passed",
        ),
        ("", "up 1", "another program's metrics"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("--copy-urls=http://{}", listener.local_addr().expect("an address"));
        thread::spawn(move || {
            for mut socket in listener.incoming().map_while(Result::ok) {
                let _ = socket.read(&mut [0; 1024]);
                let _ = write!(socket, "HTTP/1.0 200 OK\r\n\r\n{program}{series}\n");
            }
        });
        Ringctl::at(&cluster.members[0]).with(&url).finds(&[expected]);
    }
}
