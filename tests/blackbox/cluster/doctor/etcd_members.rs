//! The doctor finds an etcd member that has diverged, without stopping the writes of any.

use super::harness::{DOCTOR, ETCD, PATIENT, RINGD, Ringctl, start};
use std::fs;
use support::cluster::Cluster;

/// How often the etcd members have hashed their stores, and how many bytes they have sent to clients.
fn work(cluster: &Cluster) -> [u64; 2] {
    let etcd_members = || (0..cluster.members.len()).filter(|member| cluster.members[*member].program() != RINGD);
    [
        "etcd_mvcc_hash_rev_duration_seconds_count",
        "etcd_network_client_grpc_sent_bytes_total",
    ]
    .map(|series| etcd_members().map(|member| cluster.sum_series(member, series)).sum())
}

#[test]
fn etcd_hashes_its_store_only_on_request() {
    const VALUE_BYTES: usize = 1_000_000;
    for programs in [[ETCD; 3], [ETCD, RINGD, RINGD]] {
        let cluster = start(&programs, &[]);
        cluster.members[0].put("key", vec![7; VALUE_BYTES]);
        let directory = support::TestDirectory::create().expect("a directory");
        let bundle = format!("{DOCTOR} --bundle={}/bundle.tar.gz", directory.path().display());
        let ringctl = Ringctl::at(&cluster.members[0]);
        ringctl.prints("status", 0, &["healthy"]);
        ringctl.prints("top --once --interval=100ms", 1, &["the server is etcd"]);
        ringctl.with("--skip=hashes").prints(&bundle, 0, &["Wrote"]);
        let [_, sent] = work(&cluster);
        assert!(sent < VALUE_BYTES as u64, "{sent} bytes");
        // No check but those that etcd can never pass keeps the code from being 0.
        let hidden = ringctl.with("--skip=hashes").json(DOCTOR)["hidden"].clone();
        let hidden = Vec::from_iter(
            hidden
                .as_array()
                .expect("a list")
                .iter()
                .filter_map(|name| name.as_str()),
        );
        let strict = ringctl.with("--strict").with(&format!("--skip={}", hidden.join(",")));
        strict.prints(DOCTOR, 0, &["No findings;"]);
        let report = ringctl.with(PATIENT).json(DOCTOR);
        assert!(report["passed"].to_string().contains("hashes"), "{report}");
        assert_eq!(work(&cluster)[0], 0);

        let report = ringctl.with("--scan-etcd").prints(&bundle, 0, &["Wrote"]);
        assert!(!report.contains("hashes"), "{report}");
        assert!(work(&cluster)[0] > 0);
    }
}

/// Replaces bytes in the database of the third member.
fn corrupt(cluster: &mut Cluster, right: &[u8], wrong: &[u8]) {
    let member = &mut cluster.members[2];
    member.stop();
    let database = member.data_directory().join("member/snap/db");
    let mut bytes = fs::read(&database).expect("a database");
    while let Some(at) = bytes.windows(right.len()).position(|part| part == right) {
        bytes[at..at + right.len()].copy_from_slice(wrong);
    }
    fs::write(&database, bytes).expect("the database is written");
    member.restart();
}

#[test]
fn diverged_etcd_member_is_found_by_default() {
    let mut cluster = start(&[ETCD; 3], &[]);
    for key in 0..20 {
        cluster.members[0].put(&format!("filler/{key}"), vec![7; 100_000]);
    }
    cluster.members[2].put("key", "the right value");
    corrupt(&mut cluster, b"the right value", b"the wrong value");
    let report = Ringctl::at(&cluster.members[0]).finds(&["hashes differ", "NOT with a majority"]);
    assert_eq!(report.matches("NOT with").count(), 1, "{report}");
    assert_eq!(work(&cluster)[0], 0);
}

#[test]
fn etcd_member_that_lacks_the_last_revision_is_found() {
    let mut cluster = start(&[ETCD; 3], &[]);
    cluster.members[2].put("first", "value");
    let last = cluster.members[2].put("second", "value");
    let record = |main: i64, sub: i64| [&main.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat();
    corrupt(&mut cluster, &record(last, 0), &record(last - 1, 1));
    Ringctl::at(&cluster.members[0]).finds(&["hashes differ", "is at revision 2", "another member at 3"]);
}
