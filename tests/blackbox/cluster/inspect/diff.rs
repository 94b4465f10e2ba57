//! `ringctl diff` between each two kinds of sources, and its exit codes.

use super::*;
use crate::backup::harness::{BackupFixture, grant, put, put_leased};
use ringd_client::proto::DeleteRangeRequest;
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::cluster::Cluster;
use support::server::Program;
use support::{incompressible, wait};

const FORWARD: &str = "changed \"/app/config\"\nremoved \"/app/gone\"\nadded   \"/app/new\"\n";
const BACKWARD: &str = "changed \"/app/config\"\nadded   \"/app/gone\"\nremoved \"/app/new\"\n";

/// Asserts the output, and the exit code that goes with it. Returns standard error.
#[track_caller]
fn assert_diff(server: &Server, line: &str, expected: &str) -> String {
    let result = run(server, &format!("diff {line}"));
    let code = Some(i32::from(!expected.is_empty()));
    assert_eq!(
        (&*result.out, result.code),
        (expected, code),
        "{line}: {}",
        result.error
    );
    result.error
}

#[track_caller]
fn assert_trouble(server: &Server, line: &str, cause: &str) {
    let result = run(server, &format!("diff {line}"));
    assert!(
        result.code == Some(2) && result.error.contains(cause),
        "{line}: {result:?}"
    );
}

fn write_old_state(server: &Server) -> i64 {
    put(server, "/app/config", r#"{"replicas":1}"#);
    put(server, "/app/gone", "soon");
    put(server, "/app/large", incompressible(1, 100_000));
    put(server, "/app/rewritten", "")
}

fn write_new_state(server: &Server) -> i64 {
    put(server, "/app/config", r#"{"replicas":2}"#);
    call(server, DeleteRangeRequest::key("/app/gone"));
    put(server, "/app/new", "fresh");
    put(server, "/app/passing", "by");
    call(server, DeleteRangeRequest::key("/app/passing"));
    grant(server, 26, 3600);
    put_leased(server, "/app/rewritten", "", 26)
}

#[test]
fn any_two_kinds_of_sources_give_the_same_differences() {
    let (mut ringd, etcd) = (Server::start(Program::Ringd, &[]), Server::reference(&[]));
    let mut backup = BackupFixture::of(&ringd, &[]);
    let old = [&ringd, &etcd].map(write_old_state)[0];
    backup.wait_for_revision(old);
    let time = backup.wait_for_now();
    let new = [&ringd, &etcd].map(write_new_state)[0];
    backup.wait_for_revision(new);
    backup.stop();
    let snapshot = save(&etcd, backup.scratch.path());
    let member = format!("member:{}", ringd.address());
    let values = run(&etcd, &format!("diff cluster@{old} cluster --values")).out;
    for line in [
        "-  \"replicas\": 1\n+  \"replicas\": 2\n",
        "-value: soon\n",
        "+value: fresh\n",
    ] {
        assert!(values.contains(line), "{values}");
    }
    let compare = |a: &str, b: &str| {
        assert_diff(&etcd, &format!("{a}@{old} {b}"), FORWARD);
        assert_diff(&etcd, &format!("{a} {b}@{old}"), BACKWARD);
        assert_diff(&etcd, &format!("{a}@{new} {b} --compare=all"), "");
        assert_diff(&etcd, &format!("{a}@{old} {b}@{new} --values"), &values);
    };
    let url = format!("http://{}", ringd.address());
    for other in ["cluster", &url, &snapshot, &backup.url] {
        compare(&member, other);
    }
    ringd.stop();
    let directory = ringd.data_directory().display().to_string();
    let sources = ["cluster", &snapshot, &directory, &backup.url];
    for (position, a) in sources.iter().enumerate() {
        sources[position..].iter().for_each(|b| compare(a, b));
    }
    let summary = assert_diff(&etcd, &format!("{}@{time} cluster", backup.url), FORWARD);
    let counts = format!("at revision {old} to cluster at revision {new}: 1 added, 1 removed, 1 changed, 2 equal");
    assert!(summary.contains(&counts), "{summary}");
}

#[test]
fn revisions_versions_and_leases_differ_only_on_request() {
    let server = Server::subject(&[]);
    let (old, new) = (write_old_state(&server), write_new_state(&server));
    let scratch = support::TestDirectory::create().unwrap();
    let snapshot = save(&server, scratch.path());
    for source in ["cluster", &snapshot] {
        let line = format!("{source}@{old} {source} --prefix=/app/rewritten");
        assert_diff(&server, &line, "");
        let expected = "changed \"/app/rewritten\": version 1 -> 2, lease 0 -> 1a\n";
        assert_diff(&server, &format!("{line} --compare=leases,versions"), expected);
        let printed = run(&server, &format!("diff {line} --compare=revisions -w json")).out;
        let state = |revision, version, lease| {
            json!({
                "create_revision": old, "mod_revision": revision, "version": version, "lease": lease, "size": 0,
            })
        };
        let expected = json!({
            "a": {"source": source, "revision": old},
            "b": {"source": source, "revision": new},
            "differences": [{
                "kind": "changed",
                "key": "L2FwcC9yZXdyaXR0ZW4=",
                "a": state(old, 1, 0),
                "b": state(new, 2, 26),
                "fields": ["mod_revision"],
            }],
            "added": 0, "removed": 0, "changed": 1, "equal": 0,
        });
        assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), expected);
    }
}

#[test]
fn prefixes_and_namespaces_select_the_same_keys_of_a_cluster_and_a_file() {
    let server = Server::subject(&[]);
    let keys = [
        "/other",
        "/registry/example.com/widgets/team/w",
        "/registry/namespaces/team",
        "/registry/pods/team-2/a",
        "/registry/pods/team/a",
        "/registry/secrets/team/s",
    ];
    put_all(&server, keys.map(|key| (key.into(), b"v".to_vec())));
    let scratch = support::TestDirectory::create().unwrap();
    let snapshot = save(&server, scratch.path());
    for source in ["cluster", &snapshot] {
        for (flags, selected) in [
            ("--prefix=/registry/*/team/", &[4, 5][..]),
            ("-n team", &[1, 2, 4, 5]),
            (
                "--prefix=/registry/pods/team/ --prefix=/registry/pods/ --prefix=/o",
                &[0, 3, 4],
            ),
            ("-n team-2 --prefix=/other", &[0, 3]),
            ("-n team --etcd-prefix=/else", &[]),
        ] {
            let lines = String::from_iter(selected.iter().map(|at| format!("added   {:?}\n", keys[*at])));
            let line = format!("{source}@1 {source} {flags}");
            if lines.is_empty() {
                assert_trouble(&server, &line, "neither source has a selected key");
            } else {
                assert_diff(&server, &line, &lines);
            }
        }
    }
}

/// The small values make the pages as long as they get, so that the first one with the large values is too large.
#[test]
fn page_of_large_values_is_read_again_in_parts() {
    let server = Server::subject(&[]);
    let key = |number: usize| format!("/k/{number:05}");
    put_all(&server, (0..1200).map(|number| (key(number).into(), b"v".to_vec())));
    for number in 1100..1130 {
        put(&server, &key(number), vec![number as u8; 100_000]);
    }
    let scratch = support::TestDirectory::create().unwrap();
    let line = format!("{} cluster --max-recv-bytes=500000", save(&server, scratch.path()));
    let changed = [0, 499, 500, 1129, 1199].map(key);
    for key in &changed {
        put(&server, key, "w");
    }
    let expected = String::from_iter(changed.map(|key| format!("changed {key:?}\n")));
    assert!(assert_diff(&server, &line, &expected).contains("5 changed, 1195 equal"));
}

/// The command waits for its full pipe, with most keys unread, while the cluster changes.
#[test]
fn live_revision_is_fixed_and_its_compaction_is_a_failure() {
    let server = Server::subject(&[]);
    let key = |number: usize| format!("/k/{number:0>400}");
    put_all(&server, (0..3000).map(|number| (key(number).into(), b"v".to_vec())));
    let scratch = support::TestDirectory::create().unwrap();
    let line = format!("diff {}@1 cluster", save(&server, scratch.path()));
    let interrupted_by = |change: &str| {
        let mut command = command(&server, &line);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        call(&server, DeleteRangeRequest::from_key(key(2990)));
        put(&server, "/z", "v");
        printed(&server, change);
        let ended = child.wait_with_output().unwrap();
        (ended.status.code(), String::from_utf8(ended.stderr).unwrap())
    };
    let (code, error) = interrupted_by("put /y v");
    assert!(code == Some(1) && error.contains(": 3000 added"), "{error}");
    let (code, error) = interrupted_by("compaction latest");
    let is_named = error.contains("B (cluster at revision") && error.contains("has been compacted");
    assert!(code == Some(2) && is_named, "{error}");
}

#[test]
fn key_on_which_two_members_differ_is_named() {
    let mut cluster = Cluster::of_three(Program::Reference);
    let name = |member: usize| format!("member:{}", cluster.members[member].address());
    let (first, second) = (name(0), name(1));
    put(&cluster.members[0], "/key", "the right value");
    // A linearizable read, after which the member has applied the put.
    printed(&cluster.members[1], "get /key");
    assert_diff(&cluster.members[0], &format!("{first} {second}"), "");
    assert_trouble(
        &cluster.members[0],
        &format!("{first} {first}"),
        "both answer as member",
    );

    cluster.members[1].stop();
    let database = cluster.members[1].data_directory().join("member/snap/db");
    let mut bytes = fs::read(&database).unwrap();
    while let Some(at) = bytes.windows(15).position(|part| part == b"the right value") {
        bytes[at..at + 15].copy_from_slice(b"the wrong value");
    }
    fs::write(&database, bytes).unwrap();
    cluster.members[1].restart();
    assert_diff(&cluster.members[0], &format!("{first} {second}"), "changed \"/key\"\n");
}

/// Two servers with the same flags have the same cluster ID, so one can stand for a member that lags.
#[test]
fn member_that_is_behind_is_awaited_and_never_hides_a_write() {
    let (ahead, behind) = (Server::subject(&[]), Server::subject(&[]));
    put(&ahead, "/key", "value");
    let line = format!("diff cluster member:{}", behind.address());
    let result = wait::until("a comparison within the short timeout", || {
        let result = output(command(&ahead, &line).env("ETCDCTL_COMMAND_TIMEOUT", "500ms"));
        if result.code == Some(2) {
            Err(result)
        } else {
            Ok(result)
        }
    });
    assert_eq!((&*result.out, result.code), ("removed \"/key\"\n", Some(1)));
    assert!(result.error.contains("B is still behind"), "{result:?}");
    assert_diff(&ahead, &format!("cluster http://{}", behind.address()), &result.out);

    let mut child = command(&ahead, &line).stderr(Stdio::piped()).spawn().unwrap();
    let mut notes = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(notes.next().unwrap(), "Waiting for B to reach revision 2");
    put(&behind, "/key", "value");
    put(&behind, "/later", "value");
    assert_eq!(child.wait().unwrap().code(), Some(0), "{:?}", Vec::from_iter(notes));
}

#[test]
fn each_cluster_has_its_own_certificates_and_user() {
    let start = |name: &str| {
        let authority = CertificateAuthority::new(name);
        let files = TlsFiles::of(&authority, &authority.certify("server"));
        let server = Server::subject(&as_args(&files.for_clients()));
        let flags = move |side: &str| {
            let flag = |flag: &str, file: &str| format!("--{side}{flag}={}", files.path(file).display());
            [
                flag("cacert", "ca.crt"),
                flag("cert", "server.crt"),
                flag("key", "server.key"),
            ]
            .join(" ")
        };
        for line in [
            &format!("put /app/{name} v"),
            "user add root:root",
            "user grant-role root root",
            &format!("user add {name}:password-{name}"),
            "role add app",
            "role grant-permission app read /app/ --prefix",
            &format!("user grant-role {name} app"),
            "auth enable",
        ] {
            printed(&server, &format!("{line} {}", flags("")));
        }
        (server, flags)
    };
    let ((one, one_flags), (two, two_flags)) = (start("one"), start("two"));
    let sources = format!("cluster https://{} {}", two.address(), two_flags("b-"));
    let expected = "removed \"/app/one\"\nadded   \"/app/two\"\n";
    let own = format!("{sources} {} --a-user=one:password-one", one_flags("a-"));
    let global = format!("{sources} {} --user=one:password-one", one_flags(""));
    for line in [own, global.clone()] {
        let line = format!("{line} --b-user=two --b-password=password-two");
        assert_diff(&one, &format!("{line} --prefix=/app/"), expected);
        // A range that cannot be read is not an empty one.
        assert_trouble(
            &one,
            &format!("{line} --prefix=/app/ --prefix=/secret/"),
            "permission denied",
        );
    }
    let cause = format!("B (https://{}): etcdserver: permission denied", two.address());
    assert_trouble(&one, &format!("{global} --prefix=/app/"), &cause);
}

#[test]
fn every_failure_exits_with_2() {
    let server = Server::subject(&[]);
    let old = write_old_state(&server);
    printed(&server, &format!("compaction {old}"));
    let scratch = support::TestDirectory::create().unwrap();
    let snapshot = save(&server, scratch.path());
    for (line, cause) in [
        ("cluster", "takes two sources"),
        ("cluster cluster cluster", "takes two sources"),
        ("cluster cluster --value", "unknown flag"),
        ("cluster cluster --values=perhaps", "invalid argument"),
        ("cluster cluster -w yaml", "output format"),
        ("cluster cluster --compare=ttl", "invalid --compare"),
        ("cluster cluster -n a/b", "invalid --namespace"),
        ("cluster cluster --a-password=x", "needs --a-user"),
        ("cluster cluster --identity=FILE", "needs a continuous backup"),
        ("cluster FILE --b-user=root:root", "--b-user needs a cluster"),
        ("FILE cluster --a-timeline=1", "needs a continuous backup"),
        (
            "cluster@2 cluster",
            "A (cluster): etcdserver: mvcc: required revision has been compacted",
        ),
        (
            "cluster cluster@99",
            "B (cluster): etcdserver: mvcc: required revision is a future",
        ),
        ("FILE@2 cluster", "revision 2 is compacted"),
        ("cluster@2026-01-31T09:30:00Z cluster", "only a continuous backup"),
        ("FILE.typo cluster", "snapshot.db.typo: No such file"),
        ("cluster ADDRESS", "an endpoint needs http://"),
        ("cluster ftp://ADDRESS", "invalid backup URL"),
        ("- -", "only one snapshot"),
        ("- cluster", "standard input is empty"),
    ] {
        let line = line.replace("FILE", &snapshot).replace("ADDRESS", &server.address());
        assert_trouble(&server, &line, cause);
    }
    assert_eq!(run(&server, "--unknown diff cluster cluster").code, Some(2));
    // Here etcdctl exits with 1.
    let shadowed = run(&server, "diff cluster cluster --dial-timeout=59s");
    assert_eq!(shadowed.code, Some(2), "{shadowed:?}");
    put(&server, "/app/new", "fresh");
    let full = fs::File::options().write(true).open("/dev/full").unwrap();
    let unwritable = output(command(&server, &format!("diff {snapshot} cluster")).stdout(full));
    assert_eq!(unwritable.code, Some(2), "{unwritable:?}");
}

#[test]
fn progress_names_the_file_that_is_read() {
    let server = Server::subject(&[]);
    let scratch = support::TestDirectory::create().unwrap();
    let result = run(&server, &format!("diff cluster {}", save(&server, scratch.path())));
    assert!(result.error.starts_with("Reading B\n"), "{result:?}");
}
