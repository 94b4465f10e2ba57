//! Tests of `ringctl history`.

use super::*;
use serde_json::{Value, json};

/// The revision, kind and key of each row.
fn rows(text: &str) -> Vec<String> {
    let row = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        format!("{} {} {}", words[0], words[2], words[words.len() - 1].trim_matches('"'))
    };
    text.lines().skip(1).map(row).collect()
}

fn write_history(server: &Server) -> i64 {
    put(server, "/a", "one\ntwo\n");
    put(server, "/ab", "other");
    put(server, "/a", "one\nthree\n");
    call(server, DeleteRangeRequest::key("/a"));
    put(server, "/a", "again");
    put(server, "/z", "unrelated")
}

const HISTORY: [&str; 4] = ["2 create /a", "4 update /a", "5 delete /a", "6 create /a"];

#[test]
fn cluster_history_lists_each_revision_since_the_compaction() {
    for program in [Program::Ringd, Program::Reference] {
        let server = Server::start(program, &[]);
        assert_contains(&assert_succeeds(run(&server, "history /a")).error, &["No revision"]);
        write_history(&server);
        assert_eq!(rows(&printed(&server, "history /a")), HISTORY);
        assert_eq!(rows(&printed(&server, "history /a --to-revision 4")), HISTORY[..2]);
        assert_eq!(rows(&printed(&server, "history /*b --prefix")), ["3 create /ab"]);
        assert_contains(
            &printed(&server, "history /a --diff"),
            &["10 B", "\n   one\n-  two\n+  three\n"],
        );
        assert_fails(run(&server, "history /a --to-revision 99"), &["future revision"]);

        server.compact(4);
        let result = assert_succeeds(run(&server, "history /a --prefix"));
        assert_eq!(rows(&result.out), [&["3 create /ab"], &HISTORY[1..]].concat());
        assert_contains(&result.error, &["before revision 4 is compacted"]);
        server.compact(7);
        assert_eq!(rows(&printed(&server, "history /a")), HISTORY[3..]);
    }
}

#[test]
fn backup_history_has_times_that_restore_each_revision() {
    let server = Server::subject(&[]);
    let backup = BackupFixture::of(&server, &["--full-interval=1s"]);
    let last = write_history(&server);
    backup.wait_for_revision(last);
    server.compact(last);
    backup.wait_for_metric("full_backups_total", backup.metric("full_backups_total") + 2.0);
    let line = format!("history /a --from {}", backup.url);
    assert_eq!(rows(&printed(&server, &line)), HISTORY);

    let entries: Vec<Value> = serde_json::from_str(&printed(&server, &format!("{line} -w json"))).unwrap();
    assert_eq!((&entries[1]["size"], &entries[1]["version"]), (&10.into(), &2.into()));
    let time = entries[3]["time"].as_str().unwrap();
    assert_eq!(rows(&printed(&server, &format!("{line} --to-time {time}"))), HISTORY);
    assert_eq!(
        rows(&printed(&server, &format!("{line} --to-revision 5"))),
        HISTORY[..3]
    );
}

#[test]
fn backup_history_continues_after_a_damaged_segment_and_fails() {
    let server = Server::subject(&[]);
    let mut backup = BackupFixture::of(&server, &[]);
    backup.wait_for_revision(put(&server, "/a", "1"));
    backup.wait_for_revision(put(&server, "/a", "2"));
    let damaged = backup.segment_with(3);
    let last = put(&server, "/a", "3");
    backup.wait_for_revision(last);
    server.compact(last);
    backup.stop();
    backup.start(&server.address(), &["--full-interval=1s"]);
    backup.wait_for_metric("full_backups_total", 1.0);
    backup.wait_for_revision(put(&server, "/a", "4"));
    backup.stop();
    let mut bytes = std::fs::read(&damaged).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&damaged, bytes).unwrap();

    let result = run(&server, &format!("history /a --from {}", backup.url));
    assert_eq!(rows(&result.out), ["2 create /a", "4 update /a", "5 update /a"]);
    assert_fails(result, &["the history is incomplete", "is corrupt"]);
}

#[test]
fn cluster_history_bounds_the_time_of_an_object_by_its_metadata() {
    let server = Server::subject(&[]);
    let time = |minute: u32| format!("2026-01-31T09:{minute}:00Z");
    let metadata = json!({"uid": "a", "creationTimestamp": time(10)});
    let mut object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata});
    put(&server, "/a", object.to_string());
    for (field, value) in [
        (
            "managedFields",
            json!([{"time": time(20)}, {"time": "invalid"}, {"time": time(15)}]),
        ),
        ("deletionTimestamp", json!(time(30))),
        ("deletionGracePeriodSeconds", json!(30)),
    ] {
        object["metadata"][field] = value;
        put(&server, "/a", object.to_string());
    }
    let text = printed(&server, "history /a");
    let times = text.lines().skip(1).filter_map(|line| line.split_whitespace().nth(1));
    let expected = [10, 20, 30, 20].map(|minute| format!(">={}", time(minute)));
    assert_eq!(Vec::from_iter(times), expected);
}
