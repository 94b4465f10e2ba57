//! ringctl sets no empty password and no part of one. Under the name etcdctl, it does so with a warning.

use super::*;
use std::fs;
use support::cli::CliProgram;

#[test]
fn cut_empty_and_padded_passwords_are_reported() {
    let server = Server::subject(&["--bcrypt-cost=4"]);
    let etcdctl = |line: &str, input: &str| {
        let result = with_input(CliProgram::Ringctl.command(), &server, line, input);
        assert!(!result.error.contains("horse"), "{result:?}");
        result
    };
    for (line, input, text) in [
        ("user add root --interactive=false", "horse battery\n", "first word"),
        ("user add ann --interactive=false", "", "is empty"),
        ("user passwd ann --interactive=false", "horse battery", "first word"),
        ("user passwd ann --interactive=false", "horse \n", "are dropped"),
        ("user passwd ann", "horse \nhorse \n", "are dropped"),
        ("user add bob:", "", "is empty"),
        ("user add cat --new-user-password=horse\r", "", "counts as part"),
        ("user list --user=ann", "", "is empty"),
        ("user list --user=ann:horse\t", "", "counts as part"),
    ] {
        assert_warns(etcdctl(line, input), text);
    }
    let clean = etcdctl("user passwd ann --interactive=false", "horse\r\n");
    assert_eq!(assert_succeeds(clean).error, "");
    assert_succeeds(online(&server, "auth enable"));
    assert_succeeds(online(&server, "user list --user=root:horse"));
}

#[test]
fn empty_password_is_refused_and_one_with_blanks_is_kept_whole() {
    let server = Server::subject(&["--bcrypt-cost=4"]);
    let run = |line: &str, input: &str| with_input(ringctl(&[]), &server, line, input);
    assert_succeeds(run("user add ann:secret", ""));
    for line in [
        "user add root --interactive=false",
        "user add root",
        "user add root:",
        "user add root:\r",
        "user add root --new-user-password=",
        "user passwd ann --interactive=false",
        "user passwd ann",
    ] {
        for input in ["", "\n\n", "\u{feff}\r\n", " \n", "\nsecret\n"] {
            assert_fails(run(line, input), &["empty"]);
        }
    }
    for utf16 in [&b"\xFF\xFEp\0\n\0"[..], b"\xFE\xFF\0p\0\n", b"p\0\n\0"] {
        for line in ["user add root --interactive=false", "user add root"] {
            assert_fails(with_input(ringctl(&[]), &server, line, utf16), &["UTF-8"]);
        }
    }
    assert_eq!(run("user list", "").out, "ann\n");
    assert_succeeds(run("user add certified --no-password", ""));
    assert_succeeds(run("user add root --interactive=false", "\u{feff}horse battery\r\n"));
    assert_succeeds(run("auth enable", ""));
    assert_fails(run("user list --user=root:horse", ""), &["authentication failed"]);
    assert_succeeds(run("user list --user=root", "horse battery\n"));
}

#[test]
fn salvage_without_a_wal_says_that_authentication_may_have_been_on_and_can_enable_it() {
    let (mut server, directory) = (Server::subject(&[]), support::TestDirectory::create().unwrap());
    put(&server, "key", "value");
    server.stop();
    let (data, scratch) = (server.data_directory(), directory.path().display());
    fs::remove_dir_all(data.join("member/wal")).unwrap();
    fs::write(directory.path().join("password"), "horse \n").unwrap();
    let salvage = |rest: String| offline(&format!("salvage {} {scratch}/{rest}", data.display())).error;
    assert!(salvage("open".into()).contains("may have enabled it"));
    let closed = salvage(format!("closed --root-password-file={scratch}/password"));
    assert!(
        closed.contains("authentication is on") && closed.contains("ends with a blank"),
        "{closed}"
    );
}
