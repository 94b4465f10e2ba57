//! Log lines that installers, log analysers and etcd's own tests look for. Most tests compare the fields with etcd's.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use support::{
    block_on,
    cli::ringctl_path,
    cluster::{Cluster, LOOSE},
    http,
    server::{Program, Server},
    wait,
};

const INFO: &str = "--log-level=info";
const ESTABLISHED: &str = "established TCP streaming connection with remote peer";
const ID_MISMATCH: &str = "ignored streaming request; ID mismatch";
const COMPACTED: &str = "finished scheduled compaction";

/// The server's log lines with this message so far, without their times and source locations.
pub(super) fn lines(server: &Server, message: &str) -> Vec<Value> {
    let log = server.log();
    let parsed = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut lines: Vec<Value> = parsed.filter(|line| line["msg"] == message).collect();
    for line in lines.iter_mut().filter_map(Value::as_object_mut) {
        line.retain(|name, _| name != "ts" && name != "caller");
    }
    lines
}

/// Waits until the server has logged `count` lines with this message, and returns all such lines.
pub(super) fn wait_for_lines(server: &Server, message: &str, count: usize) -> Vec<Value> {
    wait::until(message, || {
        Some(lines(server, message)).filter(|lines| lines.len() >= count)
    })
}

#[test]
fn stream_lines_equal_etcds() {
    let cluster = Cluster::start_with(&[Program::Ringd, Program::Reference], &[INFO]);
    let header = |member| block_on(cluster.status(member)).and_then(|status| status.header);
    let headers = [0, 1].map(|member| header(member).expect("a status"));
    let ids = headers.each_ref().map(|header| format!("{:x}", header.member_id));
    let cluster_id = format!("{:x}", headers[0].cluster_id);
    for (member, local, remote) in [(0, &ids[0], &ids[1]), (1, &ids[1], &ids[0])] {
        let server = &cluster.members[member];
        let mut expected = BTreeSet::new();
        for side in ["stream-reader-type", "stream-writer-type"] {
            for stream in ["stream Message", "stream MsgApp v2"] {
                let line = json!({
                    "level": "info", "msg": ESTABLISHED, side: stream,
                    "local-member-id": local, "remote-peer-id": remote,
                });
                expected.insert(fields(&line));
            }
        }
        // One peer stream may be established twice before another is established at all.
        let logged = |count| wait_for_lines(server, ESTABLISHED, count).iter().map(fields).collect();
        let complete = (4..).map(logged).find(|logged: &BTreeSet<_>| logged.len() >= 4);
        assert_eq!(complete, Some(expected), "{:?}", server.program());

        let line = format!("GET /raft/stream/message/{remote}");
        let request = http::peer_request(&line, remote, &cluster_id, "3.7.5", "X-Raft-To: abc\r\n\r\n");
        assert_eq!(http::send_raw(&server.peer_address(), "GET", &request).status, 412);
        let expected = json!({
            "level": "warn", "msg": ID_MISMATCH, "local-member-id": local, "remote-peer-id-stream-handler": local,
            "remote-peer-id-header": "abc", "remote-peer-id-from": remote, "cluster-id": cluster_id,
        });
        assert_eq!(wait_for_lines(server, ID_MISMATCH, 1), [expected]);
    }
}

/// The fields of a log line, in a form that can be ordered.
fn fields(line: &Value) -> BTreeSet<(String, String)> {
    let fields = line.as_object().expect("an object").iter();
    fields.map(|(name, value)| (name.clone(), value.to_string())).collect()
}

/// Starts a single member, writes one key ten times, and compacts at revision 5.
fn compacted_member(program: Program, flags: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(&[program], &[&[INFO], flags].concat());
    (0..10).for_each(|_| crate::versions::write(&cluster, 0, "key"));
    let compacted = cluster.etcdctl(&[], &["compaction", "5"]);
    assert_eq!(compacted.code, Some(0), "{compacted:?}");
    cluster
}

#[test]
fn compaction_line_equals_etcds() {
    let [ours, theirs] = [Program::Ringd, Program::Reference].map(|program| {
        let cluster = compacted_member(program, &[]);
        let mut line = wait_for_lines(&cluster.members[0], COMPACTED, 1).remove(0);
        let size = line["current-db-size"].as_str().expect("a size");
        assert!(size.ends_with(" kB") || size.ends_with(" MB"), "{line}");
        for (name, value) in line.as_object_mut().expect("an object") {
            if name == "took" || name.starts_with("current-db-size") {
                *value = json!({ "is_number": value.is_number() });
            }
        }
        line
    });
    assert_eq!(ours, theirs);
    assert_eq!(ours["number-of-keys-compacted"], 3);
}

/// etcd's own test of an interrupted compaction slows it down with these flags.
#[test]
fn interrupted_compaction_finishes_after_a_restart() {
    for program in [Program::Ringd, Program::Reference] {
        let slow = ["--compaction-batch-limit=1", "--compaction-sleep-interval=1h"];
        let mut cluster = compacted_member(program, &slow);
        let server = &mut cluster.members[0];
        server.stop();
        assert!(lines(server, COMPACTED).is_empty(), "{program:?}");
        server.set_overrides(&["--compaction-sleep-interval=1ms".to_string()]);
        server.restart();
        let resumed = wait_for_lines(server, "resume scheduled compaction", 1);
        assert_eq!(resumed[0]["scheduled-compact-revision"], 5, "{program:?}");
        let finished = wait_for_lines(server, COMPACTED, 1);
        assert_eq!(finished[0]["compact-revision"], 5, "{program:?}");
    }
}

fn wait_for_text(server: &Server, text: &str) {
    let what = format!("{:?} logs {text}", server.program());
    wait::until(&what, || server.log().contains(text).then_some(()));
}

#[test]
fn startup_and_shutdown_have_the_lines_that_test_containers_wait_for() {
    for program in [Program::Reference, Program::Ringd] {
        let mut server = Server::start(program, &[INFO]);
        for text in [
            r#""msg":"grpc service status changed","service":"","status":"SERVING"}"#,
            "now serving peer/client/metrics",
            "published local member to cluster through raft",
            "ready to serve client requests",
            " became leader at term ",
            " elected leader ",
        ] {
            wait_for_text(&server, text);
        }
        server.stop();
        wait_for_text(&server, "closed etcd server");
    }
}

/// Bitnami's scripts follow the log until this or a line about a peer appears, even if the process has exited.
#[test]
fn failed_startup_is_logged_as_fatal() {
    let mut server = Server::prepare(Program::Ringd, &[]);
    std::fs::write(server.data_directory(), "no directory").expect("a file");
    server.spawn().expect("a process");
    assert_eq!(server.wait_for_exit().code(), Some(1));
    assert!(server.log().contains(r#""level":"fatal""#), "{}", server.log());
}

#[test]
fn member_of_another_cluster_logs_etcds_error() {
    let mut cluster = Cluster::start_with(&[Program::Reference, Program::Ringd, Program::Ringd], &[INFO]);
    let other = &mut cluster.members[2];
    other.stop();
    std::fs::remove_dir_all(other.data_directory()).expect("a directory");
    let flags = [
        format!("--initial-cluster={}={}", other.name(), other.peer_url()),
        "--initial-cluster-token=other".into(),
        // The member bootstraps only if the calls of the cluster do not reach it.
        "--listen-peer-urls=http://127.0.0.1:0".into(),
    ];
    other.set_overrides(&flags);
    other.restart();
    other.stop();
    other.set_overrides(&flags[..2]);
    other.spawn().expect("the member starts");
    for server in &cluster.members[..2] {
        wait_for_text(server, r#""error":"cluster ID mismatch""#);
    }
}

/// OpenShift's analysers learn from this line which member a pod is.
#[test]
fn restart_line_equals_etcds() {
    for program in [Program::Ringd, Program::Reference] {
        let mut cluster = Cluster::start_with(&[program], &[INFO]);
        let header = block_on(cluster.status(0))
            .and_then(|status| status.header)
            .expect("a status");
        let server = &mut cluster.members[0];
        wait_for_lines(server, "starting local member", 1);
        assert!(lines(server, "restarting local member").is_empty());
        server.restart_cleanly();
        let mut line = wait_for_lines(server, "restarting local member", 1).remove(0);
        assert!(line["commit-index"].take().as_u64() > Some(0));
        let expected = json!({
            "level": "info", "msg": "restarting local member", "commit-index": null,
            "cluster-id": format!("{:x}", header.cluster_id), "local-member-id": format!("{:x}", header.member_id),
        });
        assert_eq!(line, expected, "{program:?}");
    }
}

#[test]
fn membership_lines_have_only_etcds_fields() {
    let mut cluster = Cluster::start_with(&[Program::Reference, Program::Ringd], &[INFO, LOOSE]);
    let new = cluster.prepare(Program::Ringd, "three");
    let member_id = block_on(async {
        let id = cluster.add_member(0, new, true).await;
        cluster.spawn_added(new).await;
        cluster.promote_member(0, id).await;
        id
    });
    let id = format!("{member_id:x}");
    let url = format!("--peer-urls={}", cluster.members[new].peer_url());
    assert_eq!(cluster.etcdctl(&[0], &["member", "update", &id, &url]).code, Some(0));
    block_on(cluster.remove_member(0, member_id));
    for message in ["added member", "promote member", "updated member", "removed member"] {
        let [theirs, ours] = [0, 1].map(|member| {
            wait::until(message, || {
                let mut lines = lines(&cluster.members[member], message).into_iter();
                lines.find(|line| line.to_string().contains(&id))
            })
        });
        let differences = Vec::from_iter(
            fields(&ours)
                .into_iter()
                .filter(|field| !fields(&theirs).contains(field)),
        );
        assert!(
            differences.iter().all(|(name, _)| name == "local-member-id"),
            "{ours} {theirs}"
        );
    }
}

#[test]
fn faults_have_the_lines_that_log_analysers_count() {
    let mut cluster = Cluster::start_with(&[Program::Ringd; 3], &[INFO]);
    let has_logged = |server: &Server, text: &str| server.log().contains(text).then_some(());
    // A pause or a lost quorum can also end the leadership first, so each fault is repeated until it is logged.
    wait::until("a late heartbeat", || {
        let leader = &cluster.members[block_on(cluster.leader())];
        leader.signal("STOP");
        std::thread::sleep(Duration::from_millis(300));
        leader.signal("CONT");
        has_logged(leader, "took too long, leader is overloaded likely from slow disk")
    });
    let leader = wait::until("a retry of ReadIndex", || {
        let leader = block_on(cluster.leader());
        let signal_followers = |name| [1, 2].map(|offset| cluster.members[(leader + offset) % 3].signal(name));
        signal_followers("STOP");
        // The read has to fail, so it gets no longer timeout.
        let mut read = Command::new(ringctl_path());
        read.args(["get", "key", "--command-timeout=1s", "--endpoints"]);
        let _ = read.arg(cluster.members[leader].address()).output();
        signal_followers("CONT");
        has_logged(
            &cluster.members[leader],
            "waiting for ReadIndex response took too long, retrying",
        )
        .map(|()| leader)
    });

    let id = block_on(cluster.id(leader));
    for offset in [1, 2] {
        cluster.members[(leader + offset) % 3].kill();
    }
    let survivor = &cluster.members[leader];
    wait_for_text(survivor, "lost TCP streaming connection with remote peer");
    wait_for_text(survivor, &format!("{id:x} is starting a new election at term "));
    wait_for_text(survivor, &format!("{id:x} became pre-candidate at term "));
    wait::until("a timeout of ReadIndex", || {
        let _ = survivor.http_get("/readyz");
        has_logged(
            survivor,
            "timed out waiting for read index response (local node might have slow network)",
        )
    });
}
