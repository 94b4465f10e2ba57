//! `get`, `history`, `ls`, `usage` and `revert` on each kind of source.

use super::*;
use crate::backup::harness::{BackupFixture, assert_fails, contents, grant, put, put_leased};
use flate2::Compression;
use flate2::write::DeflateEncoder;
use ringd_client::proto::DeleteRangeRequest;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use support::conversion::LAZY_COMMITS;
use support::incompressible;
use support::server::Program;

const READS: [&str; 16] = [
    "get /app/config",
    "get /app/gone",
    "get /app/config --rev=4",
    "get /app/ --prefix --limit=3 --hex",
    "get /app/jobs/1 /app/jobs/3 -w yaml",
    "get /app/jobs/2 --from-key --keys-only",
    "get / --prefix --keys-only --sort-by=MODIFY --order=DESCEND --limit=4",
    "get /app/jobs/ --prefix --sort-by=VALUE --limit=1",
    "get /app/jobs/ --prefix --sort-by=VALUE --limit=1 --min-mod-rev=1",
    "get /app/jobs/ --prefix --sort-by=VALUE --min-mod-rev=7 --print-value-only",
    // More than one part of the output, with a limit that ends in the second.
    "get /large/ --prefix --limit=6",
    "ls",
    "ls /app/",
    "ls /app/ --to-revision=4 -w json",
    "ls /app/j --separator=s",
    "ls /nothing/",
];
const LEVEL: &str = "    KEYS  NAME\n       -  /app/config\n       3  /app/jobs/\n       -  /app/lock\n";

/// Returns the last revision.
fn fill(server: &Server) -> i64 {
    put(server, "/app/config", r#"{"replicas":1}"#);
    put(server, "/app/gone", "soon");
    put(server, "/app/config", r#"{"replicas":2,"rate":1.10}"#);
    put(server, "/app/config", r#"{"replicas":3,"rate":1.10}"#);
    for (job, state) in [(1, "running"), (2, "queued"), (3, "done")] {
        put(server, &format!("/app/jobs/{job}"), state);
    }
    call(server, DeleteRangeRequest::key("/app/gone"));
    for number in 0..7 {
        put(server, &format!("/large/{number}"), number.to_string().repeat(900_000));
    }
    grant(server, 7, 3600);
    put_leased(server, "/app/lock", "held", 7)
}

/// The answers that must not depend on the source, without the times, the header and the sizes on disk.
fn answers(server: &Server, from: &str) -> Vec<String> {
    let ask = |line: &str| printed(server, &format!("{line}{from}"));
    let parse = |line: &str| serde_json::from_str::<Value>(&ask(line)).unwrap();
    let pick = |rows: &Value, names: &[&str]| {
        let row = |row: &Value| Value::from_iter(names.iter().map(|name| row[name].clone()));
        Value::from_iter(rows.as_array().unwrap().iter().map(row)).to_string()
    };
    let range = parse("get /app/ --prefix --limit=4 --order=DESCEND -w json");
    let mut answers = READS.map(ask).to_vec();
    answers.extend([
        json!([range["header"]["revision"], range["kvs"], range["more"], range["count"]]).to_string(),
        pick(
            &parse("history /app/ --prefix --diff -w json"),
            &["revision", "kind", "key", "value", "diff"],
        ),
        pick(&parse("usage -w json")["prefixes"], &["prefix", "keys", "live_bytes"]),
    ]);
    answers
}

#[track_caller]
fn assert_answers(server: &Server, source: &str, expected: &[String]) {
    for (number, (found, expected)) in answers(server, &format!(" --from={source}"))
        .iter()
        .zip(expected)
        .enumerate()
    {
        assert!(
            found == expected,
            "{source}, read {number}:\n{found:.2000}\nexpected:\n{expected:.2000}"
        );
    }
}

pub fn files_in(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let files = paths.flat_map(|path| match path.is_dir() {
        true => files_in(&path),
        false => BTreeMap::from([(path.display().to_string(), fs::read(&path).unwrap())]),
    });
    files.collect()
}

fn sources_answer_like_the_cluster(program: Program) {
    let mut server = Server::start(program, &[]);
    let backup = (program == Program::Ringd).then(|| BackupFixture::of(&server, &[]));
    let last = fill(&server);
    let scratch = support::TestDirectory::create().unwrap();
    let snapshot = save(&server, scratch.path());
    let expected = answers(&server, "");
    assert_eq!(expected[12], LEVEL);
    let diff = r#"{\n-  \"replicas\": 2,\n+  \"replicas\": 3,\n   \"rate\": 1.10\n }"#;
    assert!(expected[17].contains(diff), "{}", expected[17]);
    let directory = server.data_directory();
    if let Some(mut backup) = backup {
        backup.wait_for_revision(last);
        backup.stop();
        assert_answers(&server, &backup.url, &expected);
        let running = output(&mut ringctl(&[
            "ls",
            "--command-timeout=100ms",
            "--from",
            directory.to_str().unwrap(),
        ]));
        assert_fails(running, &["locked by another process", "--command-timeout"]);
        // Now the last writes are only in the WAL.
        server.kill();
        assert_answers(&server, directory.to_str().unwrap(), &expected);
        server.restart();
    }
    server.stop();
    let copy = scratch.path().join("db");
    fs::copy(directory.join("member/snap/db"), &copy).unwrap();
    let before = (files_in(&directory), files_in(scratch.path()));
    for source in [&snapshot, directory.to_str().unwrap(), copy.to_str().unwrap()] {
        assert_answers(&server, source, &expected);
    }
    assert!(
        before == (files_in(&directory), files_in(scratch.path())),
        "a source was changed"
    );
}

#[test]
fn sources_of_ringd_answer_like_the_cluster() {
    sources_answer_like_the_cluster(Program::Ringd);
}

#[test]
fn sources_of_etcd_3_7_answer_like_the_cluster() {
    sources_answer_like_the_cluster(Program::Reference);
}

#[test]
fn sources_of_etcd_3_6_answer_like_the_cluster() {
    sources_answer_like_the_cluster(Program::Etcd36);
}

#[test]
fn sources_of_etcd_3_5_answer_like_the_cluster() {
    sources_answer_like_the_cluster(Program::Etcd351);
}

#[test]
fn killed_etcd_whose_database_lags_gets_a_warning() {
    let mut server = Server::reference(&[]);
    server.set_arguments(&LAZY_COMMITS);
    server.restart_cleanly();
    put(&server, "/late", "value");
    server.kill();
    let line = format!("get /late --from={}", server.data_directory().display());
    let result = assert_succeeds(run(&server, &line));
    assert!(
        result.out.is_empty() && result.error.contains("entries of the WAL"),
        "{result:?}"
    );
    server.restart();
    server.stop();
    let result = assert_succeeds(run(&server, &line));
    assert_eq!((&*result.out, &*result.error), ("/late\nvalue\n", ""));
}

#[test]
fn levels_and_usage_of_a_live_etcd_count_every_key_once() {
    let server = Server::reference(&[]);
    // Enough keys that a scan narrows its ranges, and names at the edges of ranges.
    let mut keys = Vec::from_iter((0..12_000).map(|number| format!("/p/ns-{}/{number}", number % 13).into_bytes()));
    keys.extend((0..700).map(|number| format!("/p/flat-{number}").into_bytes()));
    let edges: [&[u8]; 8] = [
        b"\0",
        b"/p/",
        b"/p//",
        b"/p/ns-1",
        b"/p/ns-1/",
        b"/p/\xff/\xff",
        b"/p0",
        b"\xff\xff/a",
    ];
    keys.extend(edges.map(<[u8]>::to_vec));
    put_all(&server, keys.iter().map(|key| (key.clone(), b"v".to_vec())));
    let parse = |line: &str| serde_json::from_str::<Value>(&printed(&server, line)).unwrap();
    for prefix in ["", "/p/", "/p/ns-1/"] {
        let mut expected = BTreeMap::<&[u8], u64>::new();
        for key in keys.iter().filter(|key| key.starts_with(prefix.as_bytes())) {
            let end = (prefix.len().max(1)..key.len()).find(|at| key[*at] == b'/');
            *expected
                .entry(&key[..end.map_or(key.len(), |end| end + 1)])
                .or_default() += 1;
        }
        let name = |name: &[u8]| name.escape_ascii().to_string();
        let expected = Vec::from_iter(expected.into_iter().map(|(key, count)| (name(key), count)));
        let listed = parse(&format!("ls -w json {prefix}"));
        let listed = listed.as_array().unwrap().iter().map(|entry| {
            let name = entry["prefix"].as_str().or(entry["key"].as_str()).unwrap();
            (name.to_string(), entry["keys"].as_u64().unwrap_or(1))
        });
        assert_eq!(Vec::from_iter(listed), expected, "{prefix}");
    }
    let all = &parse("usage -w json")["prefixes"][0];
    let bytes: usize = keys.iter().map(|key| key.len() + 1).sum();
    assert_eq!(
        json!([all["keys"], all["live_bytes"], all["history_bytes"]]),
        json!([keys.len(), bytes, null])
    );
}

#[test]
fn level_whose_last_prefix_holds_nearly_all_keys_is_counted_exactly() {
    let server = Server::subject(&[]);
    let keys = (0..12_000).map(|number| format!("/p/many/{number}"));
    let keys = keys.chain(["/p/a", "/p/few/1", "/p/few/2", "/q"].map(String::from));
    put_all(&server, keys.map(|key| (key.into_bytes(), b"v".to_vec())));
    let level = "    KEYS  NAME\n       -  /p/a\n       2  /p/few/\n   12000  /p/many/\n";
    assert_eq!(printed(&server, "ls /p/"), level);
    put(&server, "/p/z", "v");
    assert_eq!(printed(&server, "ls /p/"), format!("{level}       -  /p/z\n"));
}

#[test]
fn keys_only_shows_the_leases_that_a_server_shows() {
    let (server, directory) = (Server::reference(&[]), support::TestDirectory::create().unwrap());
    grant(&server, 7, 3600);
    put_leased(&server, "lock", "held", 7);
    let file = save(&server, directory.path());
    let pairs = |line: &str| serde_json::from_str::<Value>(&printed(&server, line)).unwrap()["kvs"].take();
    for order in ["KEY", "VALUE"] {
        let line = format!("get lock --keys-only --sort-by={order} -w json");
        assert_eq!(pairs(&format!("{line} --from={file}")), pairs(&line), "{order}");
    }
}

#[test]
fn bad_files_get_errors_that_name_the_cause() {
    let server = Server::reference(&[]);
    put(&server, "/a", "first");
    put(&server, "/a", incompressible(1, 100_000));
    let compacted = put(&server, "/b", "marked value");
    printed(&server, &format!("compaction {compacted}"));
    let scratch = support::TestDirectory::create().unwrap();
    let snapshot = save(&server, scratch.path());
    let whole = fs::read(&snapshot).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.windows(12).position(|part| part == b"marked value").unwrap()] ^= 1;
    let guard = [&b"ringd data directory\n"[..], &[0; 8171]].concat();
    let path = scratch.path().join("bad").display().to_string();
    for (bytes, cause) in [
        (whole[..whole.len() / 2].to_vec(), "is truncated"),
        (flipped[..flipped.len() - 10].to_vec(), "is truncated"),
        (flipped, "is corrupt"),
        (b"\xfd7zXZ\0".to_vec(), "if it is compressed or encrypted, unpack it"),
        (Vec::new(), "is empty"),
        (b"some text".repeat(2000), "not a bbolt file"),
        (guard, "holds no data, so copy the whole `member` directory"),
    ] {
        fs::write(&path, bytes).unwrap();
        for line in ["get /b", "history /b", "ls", "usage", "revert --prefix=/ --yes", "ui"] {
            assert_fails(run(&server, &format!("{line} --from={path}")), &[&path, cause]);
        }
    }
    for (line, cause) in [
        ("get /a --rev=2", "has revisions 4 to 4; revision 2 is compacted"),
        ("ls --to-revision=5", "revision 5 is in its future"),
        (
            "history /a --to-time=2026-01-31T09:30:00Z",
            "only a continuous backup records the times",
        ),
        ("usage --timeline=1", "--timeline needs --from with a continuous backup"),
    ] {
        assert_fails(run(&server, &format!("{line} --from={snapshot}")), &[cause]);
    }
    assert_fails(
        run(&server, &format!("revert --prefix=/ --from={path}.db")),
        &["bad.db: No such file"],
    );
    assert_fails(run(&server, "ls --from=/dev/null"), &["/dev/null is empty"]);
}

fn object(kind: &str, uid: &str) -> String {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"uid": uid}}).to_string()
}

/// A frame of Kubernetes 1.38 that declares `length`. `tests/k8s/schema` has frames of its own encoder.
fn compressed(value: &[u8], length: usize) -> Vec<u8> {
    let mut body = Vec::new();
    prost::encoding::encode_varint(length as u64, &mut body);
    let mut encoder = DeflateEncoder::new(body, Compression::fast());
    encoder.write_all(value).unwrap();
    let body = encoder.finish().unwrap();
    let checksum = crc32c::crc32c(&[b"\0k8s\x01", &body[..]].concat());
    [&b"\0k8s\x01"[..], &checksum.to_le_bytes(), &body].concat()
}

fn create_shop(server: &Server, cluster: &str) {
    put(server, "/registry/namespaces/kube-system", object("Namespace", cluster));
    put(server, "/registry/namespaces/shop", object("Namespace", "shop"));
    let settings = object("ConfigMap", "settings");
    put(
        server,
        "/registry/configmaps/shop/settings",
        compressed(settings.as_bytes(), settings.len()),
    );
}

fn delete_shop(server: &Server) {
    let terminating = object("Namespace", "shop").replace(r#""uid""#, r#""deletionTimestamp":"now","uid""#);
    put(server, "/registry/namespaces/shop", terminating);
    call(server, DeleteRangeRequest::prefix("/registry/configmaps/shop/"));
    call(server, DeleteRangeRequest::key("/registry/namespaces/shop"));
}

#[test]
fn namespace_with_a_compressed_object_comes_back_from_a_snapshot() {
    for program in [Program::Ringd, Program::Reference] {
        let server = Server::start(program, &[]);
        create_shop(&server, "one");
        let expected = contents(&server);
        let scratch = support::TestDirectory::create().unwrap();
        let revert = |snapshot: &str| format!("revert --namespace shop --stage-pause=1ms --yes --from {snapshot}");
        let before = save(&server, scratch.path());
        delete_shop(&server);
        printed(&server, "compaction latest");
        let result = assert_succeeds(run(&server, &revert(&before)));
        assert!(
            result.out.contains("last revision, 4") && result.error.is_empty(),
            "{result:?}"
        );
        assert_eq!(contents(&server), expected);

        // A later snapshot serves too while it has the history.
        delete_shop(&server);
        let after = save(&server, scratch.path());
        printed(&server, "compaction latest");
        assert!(printed(&server, &revert(&after)).contains("deletion of namespace shop began at"));
        assert_eq!(contents(&server), expected);
        let absent = format!("revert --namespace other --from {after}");
        assert_fails(run(&server, &absent), &["namespace other did not exist at revision"]);
    }
}

#[test]
fn file_that_may_be_of_another_cluster_needs_its_own_confirmation() {
    let mut server = Server::subject(&[]);
    create_shop(&server, "one");
    let scratch = support::TestDirectory::create().unwrap();
    let revert = format!(
        "revert --prefix=/registry/configmaps/ --from={}",
        save(&server, scratch.path())
    );
    let refuses = |server: &Server, doubt: &str| {
        let before = contents(server);
        for line in [
            revert.clone(),
            format!("{revert} --yes"),
            format!("{revert} --yes --dry-run"),
        ] {
            assert_fails(run(server, &line), &[doubt, "--allow-other-cluster"]);
        }
        assert!(
            assert_succeeds(run(server, &format!("{revert} --dry-run")))
                .error
                .contains(doubt)
        );
        assert_eq!(contents(server), before);
    };
    let other = Server::subject(&["--initial-cluster-token=other"]);
    refuses(&other, "none of this cluster's members");
    printed(&other, &format!("{revert} --yes --allow-other-cluster"));
    assert_eq!(contents(&other).len(), 1);

    // A new cluster at the same URLs has the same IDs.
    server.stop();
    fs::remove_dir_all(server.data_directory()).unwrap();
    server.restart();
    refuses(&server, "has not reached its revision 4");
    create_shop(&server, "two");
    delete_shop(&server);
    printed(&server, "compaction latest");
    refuses(&server, "disagree on \"/registry/namespaces/kube-system\"");
    let answer = scratch.path().join("answer");
    fs::write(&answer, "y\n").unwrap();
    let asked = assert_succeeds(output(command(&server, &revert).stdin(fs::File::open(answer).unwrap())));
    assert!(
        asked
            .out
            .contains("another cluster. Apply these changes anyway? [y/N] Reverted 1"),
        "{asked:?}"
    );
}

#[test]
fn frames_that_the_apiserver_would_refuse_are_named() {
    let server = Server::subject(&[]);
    let value = object("ConfigMap", "settings").into_bytes();
    let valid = compressed(&value, value.len());
    let large = [&value[..], &vec![b' '; 1_507_328 - value.len()]].concat();
    for (frame, expected) in [
        (valid.clone(), "kind: ConfigMap"),
        (compressed(&large, large.len()), "kind: ConfigMap"),
        (
            compressed(&[&large[..], b" "].concat(), large.len() + 1),
            "compressed from more than 1507328 bytes",
        ),
        (compressed(&large, value.len()), "not of the declared length"),
        (compressed(&value, value.len() + 1), "not of the declared length"),
        (valid[..valid.len() - 1].to_vec(), "its checksum is wrong"),
        (valid[..6].to_vec(), "it is truncated"),
    ] {
        put(&server, "/key", frame);
        let yaml = printed(&server, "get /key -w yaml");
        assert!(yaml.contains(expected), "{expected}: {yaml}");
    }
}
