//! A command stops when what it relies on is gone.

use super::*;
use ringd_client::proto::RangeRequest;
use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;
use support::exited::KillOnDrop;

/// Starts a command, and returns once it has printed a line.
fn start(name: &str, server: &Server, words: &[&str]) -> KillOnDrop {
    let mut command = named(name, &["--command-timeout=60s", "--endpoints", &server.address()]);
    command.args(words);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = KillOnDrop(command.spawn().unwrap());
    let mut out = BufReader::new(child.0.stdout.as_mut().unwrap());
    assert!(out.read_line(&mut String::new()).unwrap() > 0);
    child
}

#[track_caller]
fn assert_ends(mut child: KillOnDrop, code: i32, text: &str) {
    let status = support::wait::until("the exit", || child.0.try_wait().unwrap());
    let mut error = String::new();
    child.0.stderr.as_mut().unwrap().read_to_string(&mut error).unwrap();
    assert!(status.code() == Some(code) && error.contains(text), "{status}: {error}");
}

#[test]
fn reclaim_keeps_the_history_if_the_keys_go_during_its_question() {
    let server = Server::subject(&[]);
    let revision = put(&server, "/events/1", "");
    let mut reclaim = start("ringctl", &server, &["reclaim", "/events/"]);
    control(&server, "del /events/1");
    reclaim.0.stdin.take().unwrap().write_all(b"y\n").unwrap();
    assert_ends(reclaim, 1, "no key begins");
    let earlier = RangeRequest {
        revision,
        ..RangeRequest::key("/events/1")
    };
    assert_eq!(call(&server, earlier).count, 1);
}

#[test]
fn holder_of_a_lost_lock_stops_but_not_under_the_name_etcdctl() {
    let (server, directory) = (Server::subject(&[]), support::TestDirectory::create().unwrap());
    let done = directory.path().join("done");
    let script = "echo locked; while test -d \"${0%/*}\" -a ! -e \"$0\"; do /bin/sleep 0.1; done";
    let job = |lock| {
        [
            "lock",
            lock,
            "--ttl=60",
            "--",
            "/bin/sh",
            "-c",
            script,
            done.to_str().unwrap(),
        ]
    };
    let unaware = start("etcdctl", &server, &job("a"));
    let holders = [
        (start("ringctl", &server, &job("b")), "the command was sent SIGTERM"),
        (
            start("ringctl", &server, &["lock", "c", "--ttl=60"]),
            "the lock was lost",
        ),
        (
            start("ringctl", &server, &["elect", "d", "me"]),
            "the leadership was lost",
        ),
    ];
    assert_eq!(control(&server, "del --all"), "4\n");
    for (holder, text) in holders {
        assert_ends(holder, 1, text);
    }
    std::fs::write(&done, "").unwrap();
    assert_ends(unaware, 0, "");
}
