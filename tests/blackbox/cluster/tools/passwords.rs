//! A password that is probably not the intended one causes a warning, and is still etcdctl's.

use super::*;
use std::fs::{self, File};

#[test]
fn cut_empty_and_padded_passwords_are_reported() {
    let (server, directory) = (Server::subject(&["--bcrypt-cost=4"]), tempfile::tempdir().unwrap());
    let with_input = |line: &str, input: &str| {
        let file = directory.path().join("input");
        fs::write(&file, input).unwrap();
        let mut command = ringctl(&Vec::from_iter(line.split(' ')));
        command.args(["--endpoints", &server.address(), "--dial-timeout=60s"]);
        let result = output(command.stdin(File::open(file).unwrap()));
        assert!(!result.error.contains("horse"), "{result:?}");
        result
    };
    for (line, input, text) in [
        ("user add root --interactive=false", "horse battery\n", "first word"),
        ("user add ann --interactive=false", "", "is empty"),
        ("user passwd ann --interactive=false", "horse battery", "first word"),
        ("user passwd ann --interactive=false", "horse \n", "are dropped"),
        ("user passwd ann", "horse \nhorse \n", "are dropped"),
        ("user add bob:", "", "follows the colon"),
        ("user add cat --new-user-password=horse\r", "", "counts as part"),
        ("user list --user=ann", "", "without a login"),
        ("user list --user=ann:horse\t", "", "counts as part"),
    ] {
        assert_warns(with_input(line, input), text);
    }
    let clean = with_input("user passwd ann --interactive=false", "horse\r\n");
    assert_eq!(assert_succeeds(clean).error, "");
    assert_succeeds(online(&server, "auth enable"));
    assert_succeeds(online(&server, "user list --user=root:horse"));
}

#[test]
fn salvage_without_a_wal_says_that_authentication_may_have_been_on_and_can_enable_it() {
    let (mut server, directory) = (Server::subject(&[]), tempfile::tempdir().unwrap());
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
