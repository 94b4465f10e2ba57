//! Trials from two snapshots and a WAL.

use super::*;
use crate::backup::harness::assert_succeeds;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringd_proto::authpb::permission::Type;
use ringd_proto::etcdserverpb::request_op::Request::{RequestPut, RequestTxn};
use ringd_proto::etcdserverpb::{self as pb, AlarmType};
use support::conversion::LAZY_COMMITS;
use support::etcd::*;
use support::server::Program;
use support::users::{self, AuthTokenClient};

/// A member, and the snapshots that are saved of it.
pub(super) struct Recording {
    pub server: Server,
    directory: TestDirectory,
}

impl Recording {
    pub(super) fn start(program: Program, flags: &[&str]) -> Recording {
        let server = Server::start(program, &[flags, &["--bcrypt-cost=4"]].concat());
        wait::until("the cluster version is decided", || {
            !server.http_body("/version").unwrap().contains("not_decided")
        });
        let directory = support::TestDirectory::create().unwrap();
        Recording { server, directory }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn wal(&self) -> PathBuf {
        self.server.data_directory().join("member/wal")
    }

    /// `name` may be followed by flags.
    pub(super) fn save(&self, name: &str) {
        let line = format!("snapshot save {}", self.path(name).display());
        assert_succeeds(output(&mut self.server.ringctl(&line)));
    }

    /// Changes the bytes after each occurrence of a key. The file loses its hash, like a copied database.
    fn patch(&self, name: &str, key: &[u8], change: impl Fn(&mut [u8])) {
        let mut bytes = fs::read(self.path(name)).unwrap();
        bytes.truncate(bytes.len() / 512 * 512);
        for at in 0..bytes.len() {
            if bytes[at..].starts_with(key) {
                change(&mut bytes[at + key.len()..]);
            }
        }
        fs::write(self.path(name), bytes).unwrap();
    }

    fn trial_on(&self, before: &str, after: &str, wal: &Path) -> Command {
        let mut command = ringctl(&["trial", "--before"]);
        command.arg(self.path(before)).arg("--after").arg(self.path(after));
        command.arg("--wal-dir").arg(wal).env("TMPDIR", self.directory.path());
        command
    }

    pub(super) fn trial(&self) -> Command {
        self.trial_on("before", "after", &self.wal())
    }

    #[track_caller]
    pub(super) fn report(&self, code: i32) -> Value {
        report(&output(self.trial().arg("-w=json")), code)
    }
}

fn record_each_kind_of_request() -> Recording {
    let recording = Recording::start(Program::Reference, &[]);
    let server = &recording.server;
    server.put("old", "secret");
    recording.save("before");
    server.with_channel(async |channel| {
        channel.grant_lease(1, 600).await;
        channel.grant_lease(2, 600).await;
        channel.put_with(&leased_put("leased", "secret", 1)).await;
        channel.compact(2, true).await;
        let mut guarded = txn([RequestPut(put("guarded", "secret"))]);
        guarded.compare = vec![mod_revision_is("old", 1)];
        assert!(!channel.txn(&guarded).await.succeeded);
        channel.put("last", "secret").await;
        let anyone = AuthTokenClient::default();
        anyone
            .ok(&channel, LEASE_REVOKE, &pb::LeaseRevokeRequest { id: 1 })
            .await;
        anyone.ok(&channel, USER_ADD, &users::user("ann", "first")).await;
        anyone
            .ok(&channel, USER_CHANGE_PASSWORD, &users::change_password("ann", "second"))
            .await;
        anyone
            .ok(&channel, ROLE_ADD, &pb::AuthRoleAddRequest { name: "team".into() })
            .await;
        anyone
            .ok(
                &channel,
                ROLE_GRANT_PERMISSION,
                &users::permit("team", Type::Read, "key", ""),
            )
            .await;
        channel.alarm(&raise_alarm(7, AlarmType::Nospace)).await;
    });
    recording.save("after");
    recording
}

#[test]
fn each_bug_injected_into_apply_is_different() {
    let recording = record_each_kind_of_request();
    recording.report(EQUAL);
    for (bug, expected) in [
        (
            "ignores-compares",
            r#"revision 4, key "last": ringd wrote the key "guarded" instead"#,
        ),
        ("truncates-values", r#"revision 3, key "leased": the values differ"#),
        (
            "detaches-leases",
            r#"revision 3, key "leased": the lease is 0 in ringd and 1 in etcd"#,
        ),
        (
            "ignores-revocations",
            r#"revision 5, key "leased": only etcd has this write"#,
        ),
        (
            "ignores-compactions",
            "the compact revision is 0 in ringd and 2 in etcd",
        ),
        (
            "doubles-ttls",
            r#"lease "0000000000000002": the TTL is 1200 in ringd and 600 in etcd"#,
        ),
        ("ignores-passwords", r#"user "ann": the passwords differ"#),
        ("ignores-permissions", r#"role "team": the permissions differ"#),
        ("ignores-alarms", r#"alarm "NOSPACE of 7": only etcd has it"#),
    ] {
        // `RINGD_INJECTED_BUG` selects a bug in the apply of a debug build.
        let result = output(recording.trial().env("RINGD_INJECTED_BUG", bug));
        assert_eq!(result.code, Some(DIFFERENT), "{bug}: {result:?}");
        assert_eq!(
            result.out.lines().next().unwrap(),
            format!("Verdict:   different: {expected}")
        );
        assert!(
            !result.out.contains("secret") && !result.out.contains("$2a$"),
            "{result:?}"
        );
    }
}

/// A real difference: old versions check no permission inside a nested transaction.
#[test]
fn write_that_only_an_old_etcd_permits_is_different() {
    let recording = Recording::start(Program::Etcd351, &LAZY_COMMITS);
    recording.save("before");
    recording.server.with_channel(async |channel| {
        let root = users::enable(&channel).await;
        root.ok(&channel, USER_ADD, &users::user("ann", "ann")).await;
        let ann = AuthTokenClient::login(&channel, "ann", "ann").await.unwrap();
        ann.ok(
            &channel,
            TXN,
            &txn([RequestTxn(txn([RequestPut(put("forbidden", "x"))]))]),
        )
        .await;
    });
    recording.save("after --user=root:root");
    let first = &recording.report(DIFFERENT)["differences"][0];
    assert_eq!(first["revision"], 2, "{first}");
    assert_eq!(first["name"], STANDARD.encode("forbidden"), "{first}");
}

#[test]
fn compaction_that_is_unfinished_at_both_snapshots_is_equal() {
    let flags = ["--compaction-batch-limit=3", "--compaction-sleep-interval=1h"];
    let recording = Recording::start(Program::Reference, &flags);
    for name in ["before", "after"] {
        recording.server.with_channel(async |channel| {
            for number in 0..10 {
                channel.put(format!("key {}", number % 2), name).await;
            }
            let deleted = channel.delete(&delete("key 0")).await;
            channel.compact(deleted.header.unwrap().revision, false).await;
        });
        recording.save(name);
    }
    let replay = &recording.report(EQUAL)["replay"];
    assert_eq!(replay["compared"]["new_versions"], 11, "{replay}");
    assert_eq!(replay["compared"]["live_keys"], 1, "{replay}");
}

/// etcd 3.5.1 also removes the tombstones at the compact revision.
#[test]
fn compaction_that_removes_all_evidence_is_inconclusive() {
    let recording = Recording::start(Program::Etcd351, &LAZY_COMMITS);
    recording.server.put("old", "x");
    recording.save("before");
    recording.server.with_channel(async |channel| {
        channel.put("brief", "x").await;
        let deleted = channel.delete(&delete("brief")).await;
        channel.compact(deleted.header.unwrap().revision, true).await;
    });
    recording.save("after");
    assert_reason(&recording.report(INCONCLUSIVE), "a compaction has removed every write");
}

#[test]
fn snapshots_that_record_one_entry_too_many_are_excused_only_in_etcd_3_5() {
    for (program, code) in [(Program::Etcd351, EQUAL), (Program::Reference, DIFFERENT)] {
        let recording = Recording::start(program, &[]);
        for name in ["before", "after"] {
            recording.server.put("applied", name);
            recording.save(name);
            recording.server.put("only recorded", name);
            recording.patch(name, b"consistent_index", |index| index[7] += 1);
        }
        let unproven = recording.report(code)["unproven"].to_string();
        assert_eq!(
            unproven.matches("lacks its effect").count(),
            if code == EQUAL { 2 } else { 0 }
        );
    }
}

#[test]
fn bad_files_are_named() {
    let recording = Recording::start(Program::Reference, &[]);
    let copy = recording.path("copied wal");
    recording.save("before");
    recording.server.put("key", "first");
    let segment = "0000000000000000-0000000000000000.wal";
    let early = fs::read(recording.wal().join(segment)).unwrap()[..1 << 16].to_vec();
    recording.server.put("key", "second");
    recording.save("after");
    let refused =
        |before, after, text| assert_refused(&mut recording.trial_on(before, after, &recording.wal()), &[text]);
    let whole = fs::read(recording.path("after")).unwrap();
    fs::write(recording.path("text"), "\u{feff}no snapshot\r\n").unwrap();
    fs::write(recording.path("cut"), &whole[..whole.len() - 100]).unwrap();
    fs::write(recording.path("old"), &whole).unwrap();
    recording.patch("old", b"clusterVersion", |version| version[2] = b'4');
    refused("after", "before", "in the wrong order");
    refused("typo", "after", "typo: No such file");
    refused("before", "text", "/text");
    refused("before", "cut", "/cut");
    refused("before", "old", "has the cluster version 3.4");

    let on_copy = || recording.trial_on("before", "after", &copy);
    assert_refused(&mut on_copy(), &["copied wal: No such file"]);
    fs::create_dir(&copy).unwrap();
    assert_refused(&mut on_copy(), &["holds no WAL segment"]);
    fs::write(copy.join(segment), "no segment").unwrap();
    assert_refused(&mut on_copy(), &[segment, "corrupt"]);
    fs::write(copy.join(segment), early).unwrap();
    let result = output(on_copy().arg("-w=json"));
    assert_reason(&report(&result, INCONCLUSIVE), "before the second snapshot");

    let mut other = Server::prepare(Program::Reference, &["--initial-cluster-token=other"]);
    other.restart();
    let foreign = other.data_directory().join("member/wal");
    assert_refused(&mut recording.trial_on("before", "after", &foreign), &["has no member"]);
}

#[test]
fn data_directory_gives_the_wal_and_the_dry_run() {
    let mut recording = Recording::start(Program::Reference, &[]);
    recording.save("before");
    recording.server.put("key", "x");
    recording.save("after");
    recording.server.stop();
    assert!(
        recording.report(EQUAL)["warnings"]
            .to_string()
            .contains("needs --data-dir")
    );
    let mut command = ringctl(&["trial", "-w=json", "--before=before", "--after=after", "--data-dir"]);
    command
        .arg(recording.server.data_directory())
        .current_dir(recording.directory.path());
    let found = report(&output(&mut command), EQUAL);
    assert_eq!(
        found["costs"]["ringd"]["pause_seconds"]["basis"], "estimated",
        "{found}"
    );
    assert_eq!(found["costs"]["etcd"]["resident_bytes"], Value::Null, "{found}");
}

#[test]
fn files_of_ringd_are_refused() {
    let recording = Recording::start(Program::Ringd, &[]);
    recording.save("before");
    recording.server.put("key", "value");
    recording.save("after");
    assert_refused(&mut recording.trial(), &["would compare ringd with itself"]);
}

#[test]
fn write_to_the_v2_store_is_a_difference() {
    let recording = Recording::start(Program::Etcd351, &["--enable-v2"]);
    recording.save("before");
    support::http::request(&recording.server.address(), "PUT", "/v2/keys/old?value=1");
    recording.server.put("key", "value");
    recording.save("after");
    assert_reason(&recording.report(DIFFERENT), "writes to the v2 store");
}

#[test]
fn transaction_that_only_an_old_etcd_permits_is_explained() {
    let recording = Recording::start(Program::Etcd351, &[]);
    for line in [
        "user add root:root",
        "user add ann:ann",
        "role add writer",
        "role grant-permission writer write key",
        "user grant-role ann writer",
        "auth enable",
    ] {
        assert_succeeds(output(&mut recording.server.ringctl(line)));
    }
    recording.save("before --user=root:root");
    recording.server.with_channel(async |channel| {
        let reading = pb::PutRequest {
            prev_kv: true,
            ..put("key", "value")
        };
        let ann = AuthTokenClient::login(&channel, "ann", "ann").await.unwrap();
        ann.ok(&channel, TXN, &txn([RequestPut(reading)])).await;
    });
    recording.save("after --user=root:root");
    let report = recording.report(DIFFERENT);
    assert!(report["warnings"].to_string().contains("before 3.5.30"), "{report}");
}
