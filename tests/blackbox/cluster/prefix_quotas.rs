//! Quotas by prefix, as an operator uses them: on one member and on three, through backups, and beside etcd.

use std::process::Command;

use ringd_proto::etcdserverpb as pb;

use crate::autopilot::{add_member, start};
use support::bump::restored;
use support::{
    block_on, bump, conversion,
    etcd::{PUT, put},
    exited::ProcessOutput,
    server::{Program, Server},
    wait,
};

const RESOURCE_EXHAUSTED: i32 = 8;
const EXPORT: [&str; 2] = ["export", "--etcd-version=3.7"];
const SMALL: [&str; 2] = ["--cores=1", "--memory-budget=128MiB"];

/// Runs ringctl with the words of `line`.
pub fn ringctl(server: &Server, line: &str) -> ProcessOutput {
    ProcessOutput::of(server.ringctl(line))
}

/// Puts a value of `length` bytes. Returns false if a quota refuses it.
fn fits(server: &Server, key: &str, length: usize) -> bool {
    let written: Result<pb::PutResponse, _> =
        server.with_channel(async |channel| channel.call(PUT, &put(key, vec![b'v'; length])).await);
    let Err(status) = written else { return true };
    assert!(
        status.code == RESOURCE_EXHAUSTED && status.message.contains("its quota"),
        "{status:?}"
    );
    false
}

/// Fills `/t/a/`, and uses most of the allowance of the key `/t/a/1`.
fn fill(server: &Server) {
    ringctl(server, "quota set /t/* --bytes 1ki --keys 10").expect(0, &["Quota of /t/*/ set: 1 KiB, 10 keys"]);
    assert!(fits(server, "/t/a/1", 1000) && !fits(server, "/t/a/2", 100) && fits(server, "/t/a/1", 3000));
}

fn assert_full(server: &Server) {
    assert!(!fits(server, "/t/a/2", 100) && fits(server, "/t/b/1", 100));
}

#[test]
fn commands_metrics_and_audit_log_show_a_full_prefix() {
    let directory = support::TestDirectory::create().expect("a directory");
    let audit = directory.path().join("audit.log");
    let audit_flag = format!("--audit-log={}", audit.display());
    let mut server = Server::start(Program::Ringd, &[SMALL[0], &audit_flag, "--metrics-prefixes=/t/b/"]);
    ringctl(&server, "quota list").expect(0, &["No quotas"]);
    fill(&server);
    assert_full(&server);
    ringctl(&server, "put /t/a/2 v").expect(1, &["prefix \"/t/a/\" would exceed its quota of 1024 bytes"]);
    assert_eq!(ringctl(&server, "alarm list").output, "");
    for line in ["quota list", "usage"] {
        ringctl(&server, line).expect(0, &["MAX BYTES", "/t/*/", "2.9 KiB", "293.6%", "10.4%"]);
    }
    ringctl(&server, "quota list /t/b/ -w json").expect(0, &[r#""bytes":106"#, r#""prefixes":1"#]);
    ringctl(&server, "quota list --limit 1").expect(0, &["/t/a/", "not shown: 1."]);
    let metrics = server.metrics();
    for series in [
        r#"ringd_quota_used_bytes{prefix="/t/*/",quota="/t/*/"} 3006"#,
        r#"ringd_quota_limit_keys{prefix="/t/b/",quota="/t/*/"} 10"#,
        r#"ringd_quota_refused_writes_total{quota="/t/*/"} 3"#,
    ] {
        assert!(metrics.contains(series), "{series}");
    }
    assert!(!metrics.contains("/t/a"), "only listed prefixes are named");
    for (line, error) in [
        ("quota set /a", "needs --bytes, --keys or both"),
        ("quota set /a --bytes 5x", "is not a size"),
        ("quota set /a --bytes 0", "at least 1"),
        ("quota set /a --keys 1.5", "not a whole number"),
        ("quota set /a* --keys 1", "whole path segment"),
        ("quota set /a /b --keys 1", "takes one prefix"),
    ] {
        ringctl(&server, line).expect(128, &[error]);
    }
    ringctl(&server, "quota delete /t/").expect(1, &["no quota with the prefix \"/t/\""]);
    ringctl(&server, "del /t/a/1").expect(0, &["1"]);
    assert!(fits(&server, "/t/a/2", 100));

    for line in [
        "user add root:a",
        "user grant-role root root",
        "user add ann:b",
        "auth enable",
    ] {
        ringctl(&server, line).expect(0, &[]);
    }
    for line in ["quota set /a --keys 1", "quota delete /t/*", "quota list"] {
        ringctl(&server, &format!("--user=ann:b {line}")).expect(1, &["permission denied"]);
    }
    ringctl(&server, "--user=root:a quota delete /t/*").expect(0, &["deleted"]);
    assert!(server.stop().success());
    let lines = std::fs::read_to_string(audit).expect("the audit log");
    assert!(lines.contains(r#""call":"QuotaSet","result":"OK","prefix":"/t/*/","max_bytes":1024,"max_keys":10"#));
    assert!(
        lines.contains(r#""call":"QuotaDelete","result":"PermissionDenied""#),
        "{lines}"
    );
}

#[test]
fn quotas_survive_restarts_and_restores_and_etcd_opens_the_files() {
    let mut server = Server::start(Program::Ringd, &SMALL);
    fill(&server);
    server.kill();
    ProcessOutput::of(conversion::ringctl(&server, &EXPORT)).expect(1, &["stop it with SIGTERM"]);
    server.restart();
    server.restart_cleanly();
    assert_full(&server);
    assert!(!fits(&server, "/t/a/1", 3100), "the used allowance is stored");

    let directory = support::TestDirectory::create().expect("a directory");
    let (ours, theirs) = (directory.path().join("ringd.db"), directory.path().join("etcd.db"));
    bump::save(&server, &ours);
    assert_full(&restored(Program::Ringd, &ours, &[]));
    let etcd = restored(Program::Reference, &ours, &[]);
    assert_eq!(etcd.hash(4).0, server.hash(4).0);
    assert!(fits(&etcd, "/t/a/2", 100));
    bump::save(&etcd, &theirs);
    ringctl(&restored(Program::Ringd, &theirs, &[]), "quota list").expect(0, &["No quotas"]);

    assert!(server.stop().success());
    conversion::export(&mut server, Program::Reference);
    server.set_arguments(&[]);
    server.restart();
    assert!(fits(&server, "/t/a/2", 100));
    server.stop();
    server.set_program(Program::Ringd);
    server.restart();
    ringctl(&server, "quota list").expect(0, &["No quotas"]);
}

#[test]
fn members_restored_with_and_without_the_quotas_refuse_each_other() {
    let server = Server::start(Program::Ringd, &SMALL);
    fill(&server);
    let directory = support::TestDirectory::create().expect("a directory");
    let backup = directory.path().join("ringd.db");
    bump::save(&server, &backup);
    let cluster_id = |program| {
        let mut member = Server::prepare(program, &[]);
        bump::restore(&member, &backup, None, &[]);
        member.set_program(Program::Ringd);
        member.restart();
        let written: pb::PutResponse = member.call(PUT, &put("/other", ""));
        written.header.expect("a header").cluster_id
    };
    assert_ne!(cluster_id(Program::Ringd), cluster_id(Program::Reference));
}

#[test]
fn older_releases_stay_out_after_the_last_quota_until_an_export_drops_the_refused_writes() {
    let stopped_format = |server: &mut Server| {
        assert!(server.stop().success());
        let file = std::fs::read(server.page_file()).expect("the page file");
        let metas = file.windows(9).filter(|bytes| bytes.starts_with(b"ringdpgs"));
        metas.map(|bytes| bytes[8]).min()
    };
    let mut server = Server::start(Program::Ringd, &SMALL);
    fill(&server);
    ringctl(&server, "quota delete /t/*").expect(0, &[]);
    server.restart_cleanly();
    assert!(fits(&server, "/t/a/3", 100));
    assert_eq!(stopped_format(&mut server), Some(3));
    ProcessOutput::of(conversion::ringctl(&server, &EXPORT)).expect(0, &[]);
    server.restart();
    assert_eq!(stopped_format(&mut server), Some(2));
}

#[test]
fn stored_sample_of_format_3_opens() {
    let mut server = Server::prepare(Program::Ringd, &SMALL);
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/samples/quotas-format-3.tar.gz");
    std::fs::create_dir_all(server.data_directory()).expect("a directory");
    let mut unpack = Command::new("tar");
    unpack.args(["-xzf", sample, "-C"]).arg(server.data_directory());
    ProcessOutput::of(unpack).expect(0, &[]);
    server.restart();
    assert_full(&server);
    assert!(!fits(&server, "/t/a/1", 3100) && fits(&server, "/t/a/1", 3010));
}

#[test]
fn members_that_join_or_get_a_snapshot_enforce_the_same_quotas() {
    let mut cluster = start(&[Program::Ringd; 3], |_| vec!["--snapshot-catchup-entries=1"]);
    cluster.members[2].kill();
    block_on(cluster.leader());
    wait::until("the member's absence is noticed", || {
        cluster.sum_series(0, "etcd_network_active_peers") == 1
    });
    ringctl(&cluster.members[0], "quota set /a --keys 1").expect(1, &["is not connected"]);
    cluster.members[2].restart();
    wait::until("all members are connected", || {
        ringctl(&cluster.members[0], "quota set /a --keys 1").code == Some(0)
    });
    assert!(cluster.members[2].stop().success());
    fill(&cluster.members[0]);
    for number in 0..200 {
        assert!(fits(&cluster.members[0], &format!("/other/{number}"), 100_000));
    }
    cluster.members[2].restart();
    block_on(cluster.settle());
    assert!(cluster.sum_series(2, "etcd_network_snapshot_receive_success") > 0);
    assert!(
        !fits(&cluster.members[2], "/t/a/1", 3100),
        "the snapshot has the used allowance"
    );

    let id = add_member(&mut cluster, "four", &["--snapshot-catchup-entries=1"], true);
    wait::until("the learner is promoted", || {
        ringctl(&cluster.members[0], &format!("member promote {id:x}")).code == Some(0)
    });
    block_on(cluster.transfer_leadership(3));
    cluster.members.iter().for_each(assert_full);
    block_on(cluster.settle());

    cluster.members.iter_mut().for_each(Server::kill);
    let last = &mut cluster.members[3];
    last.set_arguments(&[SMALL[0], "--force-new-cluster=true"]);
    last.restart();
    assert_full(last);
}

#[test]
fn etcd_is_kept_out_until_the_last_quota_is_deleted_and_never_replays_a_refused_write() {
    let mut cluster = start(&[Program::Ringd; 3], |_| vec![]);
    fill(&cluster.members[0]);
    let etcd = cluster.prepare_with(Program::Reference, "four", &["--log-level=info"]);
    block_on(cluster.add_member(0, etcd, true));
    (cluster.members[..etcd].iter()).for_each(assert_full);
    block_on(cluster.spawn_added(etcd));
    wait::until("the refusal is reported", || {
        let list = ringctl(&cluster.members[0], "quota list").output;
        list.contains("is kept out of the cluster") && cluster.members[0].log().contains("or delete all quotas")
    });
    assert_eq!(cluster.sum_series(0, "ringd_quota_unsupported_members"), 1);
    assert_full(&cluster.members[1]);
    assert!(!cluster.members[etcd].log().contains("elected leader"));

    assert!(cluster.members[2].stop().success());
    ProcessOutput::of(conversion::ringctl(&cluster.members[2], &EXPORT)).expect(1, &["the cluster has quotas"]);
    cluster.members[2].restart();
    block_on(cluster.leader());
    ringctl(&cluster.members[0], "quota delete /t/*").expect(0, &[]);
    let revision = |member| block_on(cluster.status(member)).and_then(|status| Some(status.header?.revision));
    wait::until("etcd has the others' revision", || revision(etcd) == revision(0));
    let log = cluster.members[etcd].log();
    assert!(log.contains("elected leader") && log.contains("applying snapshot"));
    ringctl(&cluster.members[0], "quota set /a --keys 1").expect(1, &["runs etcd or an older ringd"]);
}
