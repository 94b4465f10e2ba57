//! ringctl does what its input says, as users save and type it, or fails and changes nothing.

use super::*;
use ringd_client::proto::RangeRequest;
use support::cli::CliProgram;

/// A transaction with `|` for each line break, and the keys that it writes or a part of its error. The key `k` is 1.
const TRANSACTIONS: &str = r#"value("k") = "1"||put a 1||put b 1|| -> a
value("k") = "1"||put a 1| -> a
value("k") = "1"||put a 1|||||| -> a
value("k") = "2"||put a 1||put b 1| -> b
value("k") = "2"|||put b 1|| -> b
|put a 1|put b 1| -> a b
value("k") = "1"|||put a 1||| -> error: two empty lines
value("k") = "1"|||put a 1| -> error: two empty lines
value("k") = "1"|||put a 1|||put b 1||| -> error: line 7: it follows the third empty line
value("k") = "1"||||put a 1|| -> error: third empty line
||put a 1|| -> error: without a comparison
|put a 1||put b 1|| -> error: without a comparison
value("k") = "1"|| -> error: before any request
value("k") = "1"||put a 1 -> error: may be truncated
value("k") = "1" && value("k") = "2"||put a 1||| -> error: one comparison on each line
|put a 1 && put b 1||| -> error: too many arguments
|put a two words||| -> error: too many arguments
|put a "1||| -> error: quote is not closed
|del a z||| -> error: --range"#;

fn written(server: &Server) -> String {
    let pairs = call(server, RangeRequest::range("a", "c")).kvs;
    Vec::from_iter(pairs.iter().map(|pair| String::from_utf8_lossy(&pair.key))).join(" ")
}

#[test]
fn txn_from_a_file_does_what_is_written_or_fails() {
    let server = Server::subject(&[]);
    put(&server, "k", "1");
    for case in TRANSACTIONS.lines() {
        let (text, expected) = case.split_once(" -> ").unwrap();
        let marked = format!("\u{feff}{}", text.replace('|', "\r\n"));
        let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        for input in [text.replace('|', "\n").into_bytes(), marked.into_bytes(), utf16] {
            let result = with_input(ringctl(&[]), &server, "txn", &input);
            if let Some(cause) = expected.strip_prefix("error: ") {
                assert_fails(result, &[cause]);
                assert_eq!(written(&server), "", "{input:?}");
            } else {
                assert_succeeds(result);
                assert_eq!(written(&server), expected, "{input:?}");
                assert_succeeds(online(&server, "del a c --range"));
            }
        }
    }
    let etcdctl = |input: &str| with_input(CliProgram::Ringctl.command(), &server, "txn", input);
    assert_fails(etcdctl("\nput a 1\n"), &["EOF"]);
    assert_succeeds(etcdctl("\nput a 1 && put b 1\n\n\n"));
    assert_eq!(written(&server), "a");
}

#[test]
fn further_operand_is_neither_dropped_nor_taken_for_the_end_of_a_range() {
    let server = Server::subject(&[]);
    put(&server, "b", "1");
    assert_fails(online(&server, "put a two words"), &["too many arguments"]);
    assert_fails(online(&server, "get a b c"), &["too many arguments"]);
    assert_fails(online(&server, "del a c"), &["--range"]);
    assert_eq!(written(&server), "b");
}

#[test]
fn variables_and_flags_from_a_file_with_crlf_work_like_the_clean_ones() {
    let (server, directory) = (
        Server::subject(&["--bcrypt-cost=4"]),
        support::TestDirectory::create().unwrap(),
    );
    let run = |words: &[&str]| {
        let mut command = ringctl(words);
        for (name, value) in [
            ("\u{feff}ETCDCTL_ENDPOINTS", &*server.address()),
            ("ETCDCTL_USER", "root"),
            ("ETCDCTL_PASSWORD", "secret"),
            ("ETCDCTL_CACERT", ""),
            ("ETCDCTL_WRITE_OUT", "simple"),
            ("ETCDCTL_COMMAND_TIMEOUT", "60s"),
            ("ETCDCTL_DIAL_TIMEOUT", "60s"),
        ] {
            command.env(name, format!("{value}\r"));
        }
        assert_succeeds(output(&mut command))
    };
    // A build that ignores the first variable must not turn to the default endpoint.
    let endpoints = format!("--endpoints={}\r", server.address());
    run(&["user", "add", "root:secret\r", &endpoints]);
    assert_succeeds(online(&server, "auth enable"));
    assert_succeeds(online(&server, "user list --user=root:secret"));
    assert_eq!(run(&["put", "key", "value\r"]).error, "");
    let read = run(&["get", "k", "--limit", "1\r", "--consistency=s\r", "--prefix\r"]);
    assert_eq!(read.out, "key\nvalue\r\n");
    let file = directory.path().join("snapshot.db");
    run(&["snapshot", "save", &format!("{}\r", file.display())]);
    assert!(file.exists());
}
