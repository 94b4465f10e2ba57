//! `ringd --check-config` finds what a startup would, without binding or writing anything.

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{CertificateParams, date_time_ymd};
use std::fs;
use std::path::Path;
use std::process::Command;
use support::certificates::{CertificateAuthority, LOOPBACK_SANS, TlsFiles, as_args};
use support::exited::ProcessOutput;
use support::server::{Program, Server};

fn check(server: &Server, flags: &[&str]) -> ProcessOutput {
    let mut command = server.command(Program::Ringd);
    command.arg("--check-config").args(flags);
    ProcessOutput::of(command)
}

#[test]
fn check_runs_beside_the_member_and_creates_no_file() {
    let server = Server::start(Program::Ringd, &[]);
    check(&server, &[]).expect(0, &["is valid"]);
    let directory = support::TestDirectory::create().expect("a directory");
    let in_directory = |flag| format!("--{flag}={}/{flag}", directory.path().display());
    let mut flags = ["data-dir", "wal-dir", "log-outputs", "audit-log"]
        .map(in_directory)
        .to_vec();
    flags.push(format!("--listen-client-urls=https://{}", server.address()));
    flags.push("--auto-tls".to_string());
    check(&server, &as_args(&flags)).expect(0, &["is valid", "found no WAL"]);
    assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), 0);
}

#[test]
fn invalid_flags_variables_and_config_files_are_named() {
    let server = Server::prepare(Program::Ringd, &[]);
    check(&server, &["--enable-v3"]).expect(2, &["--enable-v3"]);
    let taken = format!("--listen-metrics-urls=http://{}", server.peer_address());
    check(&server, &[&taken]).expect(1, &["is also used by --listen-metrics-urls"]);
    let mut command = server.command(Program::Ringd);
    command.arg("--check-config").env("ETCD_MAX_TXN_OPS", "many");
    ProcessOutput::of(command).expect(2, &["many"]);

    let file = tempfile::NamedTempFile::new().expect("a file");
    let path = file.path().display();
    let common = format!(
        "data-dir: {}\nlisten-client-urls: http://{1}\nadvertise-client-urls: http://{1}\nlisten-peer-urls: {2}\n",
        server.data_directory().display(),
        server.address(),
        server.peer_url()
    );
    for (line, code, expected) in [
        ("nmae: a", 0, "nmae"),
        ("max-txn-ops: many", 2, "max-txn-ops"),
        (&*format!("wal-dir: {path}"), 1, "not a directory"),
    ] {
        fs::write(file.path(), format!("{common}{line}")).expect("a file");
        check(&server, &[&format!("--config-file={path}")]).expect(code, &[expected]);
    }
}

#[test]
fn mismatched_expired_and_missing_certificates_are_named() {
    let authority = CertificateAuthority::new("ca");
    let identity = authority.certify("server");
    let files = TlsFiles::of(&authority, &identity);
    let mut expired = CertificateParams::default();
    expired.not_after = date_time_ymd(2001, 1, 1);
    let expired = expired.self_signed(&identity.key).expect("a certificate").pem();
    for flags in [files.for_clients(), files.for_peers()] {
        let server = Server::prepare(Program::Ringd, &as_args(&flags));
        check(&server, &[]).expect(0, &["is valid"]);
        for (name, content, cause) in [
            ("server.crt", &*authority.pem(), "no certificate matches"),
            ("server.crt", &*expired, "has expired"),
            ("ca.crt", &*expired, "no CA is valid"),
            ("server.key", "", "key-file"),
        ] {
            let valid = fs::read(files.path(name)).expect("a file");
            files.write(name, content);
            check(&server, &[]).expect(1, &[name, cause]);
            files.write(name, valid);
        }
    }
}

#[test]
fn peer_certificate_that_peers_would_reject_is_named() {
    let authority = CertificateAuthority::new("ca");
    let identity = authority.certify("server");
    let files = TlsFiles::of(&authority, &identity);
    let server = Server::prepare(Program::Ringd, &as_args(&files.for_peers()));
    let issue = |sans: &[&str], usages: &[_]| authority.renew_for(&identity, sans, usages);
    let from = |name| CertificateAuthority::new(name).renew_for(&identity, &LOOPBACK_SANS, &[]);
    for (certificate, cause) in [
        (issue(&LOOPBACK_SANS, &[ServerAuth]), "dials them: "),
        (issue(&LOOPBACK_SANS, &[ClientAuth]), "extended key usage"),
        (issue(&["127.0.0.9"], &[]), "not for any of"),
        (from("other"), "unknown authority"),
        (from("ca"), "the signature is invalid"),
    ] {
        files.write("server.crt", certificate);
        check(&server, &[]).expect(1, &["--peer-cert-file", "would reject it", cause]);
    }
    files.write("server.crt", issue(&LOOPBACK_SANS, &[ServerAuth]));
    let flags = [("cert", "client.crt"), ("key", "server.key")]
        .map(|(flag, name)| format!("--peer-client-{flag}-file={}", files.path(name).display()));
    files.write("client.crt", from("other"));
    check(&server, &as_args(&flags)).expect(1, &["--peer-client-cert-file", "unknown authority"]);
    files.write("client.crt", issue(&LOOPBACK_SANS, &[ClientAuth]));
    check(&server, &as_args(&flags)).expect(0, &["is valid"]);
    let only_others = [&as_args(&flags)[..], &["--peer-cert-allowed-cn=others"]].concat();
    check(&server, &only_others).expect(0, &["is valid", "not among the allowed ones"]);
}

#[test]
fn database_without_its_wal_is_refused() {
    for program in [Program::Ringd, Program::Reference] {
        let mut server = Server::start(program, &[]);
        // etcd commits its database at the latest when it stops.
        server.stop();
        server.restart();
        let unmounted = support::TestDirectory::create().expect("a directory");
        let flag = format!("--wal-dir={}", unmounted.path().display());
        check(&server, &[&flag]).expect(1, &["--wal-dir and that its volume is mounted"]);
        assert_eq!(fs::read_dir(unmounted.path()).expect("a directory").count(), 0);
    }
}

#[test]
fn initial_snapshot_that_startup_refuses_fails_the_check_with_the_same_cause() {
    let source = Server::start(Program::Ringd, &[]);
    source.put("key", "value");
    let directory = support::TestDirectory::create().expect("a directory");
    let path = directory.path().join("snapshot");
    let mut save = Command::new(support::cli::ringctl_path());
    save.args(["--endpoints", &source.address(), "snapshot", "save"])
        .arg(&path);
    ProcessOutput::of(save).expect(0, &[]);
    let intact = fs::read(&path).expect("a snapshot");
    let output_of = |program: &str, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).arg(&path).output();
        output.expect("the program runs").stdout
    };
    let mut altered = intact.clone();
    altered[intact.len() / 2] ^= 1;
    let flag = format!("--initial-snapshot={}", path.display());
    let mut server = Server::prepare(Program::Ringd, &["--initial-cluster-state=auto", &flag]);
    server.set_initial_cluster("z", format!("z={}", server.peer_url()), false);
    check(&server, &[]).expect(0, &["is valid"]);
    let expect_refused = |flags: &[&str], cause: &str| {
        check(&server, flags).expect(1, &[cause]);
        let mut startup = server.command(Program::Ringd);
        startup.args(flags);
        ProcessOutput::of(startup).expect(1, &[cause]);
    };
    expect_refused(
        &[&format!("--initial-snapshot-bump-revision={}", i64::MAX)],
        "too large",
    );
    for (contents, cause) in [
        (output_of("gzip", &["-c"]), "is compressed with gzip"),
        (output_of("tar", &["-cf", "-"]), "is a tar archive"),
        (output_of("base64", &[]), "does not begin like a snapshot"),
        (fs::read(source.page_file()).expect("a page file"), "is a page file"),
        (intact[..intact.len() - 1].to_vec(), "does not end with a hash"),
        (altered, "expected sha256"),
        (Vec::new(), "is empty"),
    ] {
        fs::write(&path, contents).expect("a file");
        expect_refused(&[], cause);
    }
    fs::remove_file(&path).expect("a file");
    expect_refused(&[], "No such file");
    let listed = format!("--initial-cluster=a={},z={}", source.peer_url(), server.peer_url());
    check(&server, &[&listed]).expect(0, &["--initial-snapshot is missing", "is valid"]);
}

/// Expects the same exit code and cause from the check and from a startup, both run in `directory`.
fn expect_both_refuse(server: &Server, directory: &Path, flags: &[&str], code: i32, cause: &str) {
    for action in [&["--check-config"][..], &[]] {
        let mut command = server.command(Program::Ringd);
        command.current_dir(directory).args(action).args(flags);
        ProcessOutput::of(command).expect(code, &[cause]);
    }
}

#[test]
fn empty_flag_bootstraps_no_cluster_and_stops_no_restart() {
    let directory = support::TestDirectory::create().expect("a directory");
    let mut server = Server::prepare(Program::Ringd, &[]);
    server.set_initial_cluster("one", format!("one={}", server.peer_url()), false);
    let empty = [
        "--initial-cluster=",
        "--initial-snapshot=",
        "--initial-root-password-file=",
    ];
    for state in ["--initial-cluster-state=new", "--initial-cluster-state=auto"] {
        for flag in empty.into_iter().chain(["--data-dir="]) {
            let cause = flag.replace('=', " is empty");
            expect_both_refuse(&server, directory.path(), &[state, flag], 2, &cause);
        }
    }
    server.restart();
    server.stop();
    server.set_overrides(&empty.map(String::from));
    check(&server, &[]).expect(0, &["is valid"]);
    server.restart();
}

#[test]
fn join_without_peers_and_etcds_data_without_an_import_are_refused() {
    let directory = support::TestDirectory::create().expect("a directory");
    let mut server = Server::prepare(Program::Reference, &[]);
    let flags = ["--initial-cluster-state=existing"];
    expect_both_refuse(&server, directory.path(), &flags, 1, "lists no other member");
    server.restart();
    server.stop();
    expect_both_refuse(
        &server,
        directory.path(),
        &["--import-etcd-data=false"],
        1,
        "did not import it",
    );
}

#[test]
fn foreign_listen_address_and_padded_password_cause_warnings() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(file.path(), "secret \r\n").expect("a password");
    let password = format!("--initial-root-password-file={}", file.path().display());
    let server = Server::prepare(Program::Ringd, &[]);
    // No host has an address of this range, which is reserved for documentation.
    let flags = [&password, "--listen-metrics-urls=http://203.0.113.77:2381"];
    check(&server, &flags).expect(0, &["ends with a blank", "cannot listen on 203.0.113.77"]);
}
