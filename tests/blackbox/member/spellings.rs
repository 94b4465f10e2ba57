//! Settings and files as people write them either work, or get a message that names the cause.

use std::fs;
use std::path::Path;
use std::process::Command;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::cli::ringctl_path;
use support::exited::ProcessOutput;
use support::server::{Program, Server};
use support::wait;

const BACKUP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/backup-v1");
const TLS_FLAGS: &str = "--cacert=ca.crt --cert=server.crt --key=server.key";

fn ringctl(directory: &Path, line: &str) -> ProcessOutput {
    let mut command = Command::new(ringctl_path());
    command.env_clear().current_dir(directory).args(line.split(' '));
    ProcessOutput::of(command)
}

fn online(server: &Server, directory: &Path, line: &str) -> ProcessOutput {
    ringctl(
        directory,
        &format!("--endpoints={} --command-timeout=30s {line}", server.address()),
    )
}

fn with_tls(program: Program) -> (Server, TlsFiles) {
    let authority = CertificateAuthority::new("ca");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    (Server::start(program, &as_args(&files.for_clients())), files)
}

#[test]
fn audit_prefixes_take_stars_and_blanks() {
    let directory = support::TestDirectory::create().unwrap();
    let path = directory.path().join("audit.log");
    let flags = [
        format!("--audit-log={}", path.display()),
        "--audit-log-prefixes=/a/*,/*/y/ /c d/".to_string(),
    ];
    let mut server = Server::start(Program::Ringd, &as_args(&flags));
    let keys = ["/a/x/k", "/b/x/k", "/b/y/k", "/c d/k", "/e/k"];
    for key in keys {
        support::block_on(async { server.channel().await.put(key, "v").await });
    }
    assert!(server.stop().success());
    let log = fs::read_to_string(path).unwrap();
    assert_eq!(keys.map(|key| log.contains(key)), [true, false, true, true, false]);
}

#[test]
fn ca_files_concatenated_without_a_line_break_are_both_trusted() {
    let (server, files) = with_tls(Program::Ringd);
    let old = fs::read_to_string(files.path("ca.crt")).unwrap();
    files.write("old.crt", &old);
    files.write(
        "ca.crt",
        CertificateAuthority::new("new").pem().trim_end().to_string() + &old,
    );
    for trusted in ["old.crt", "ca.crt"] {
        online(
            &server,
            &files.path(""),
            &format!("put k v {TLS_FLAGS} --cacert={trusted}"),
        )
        .expect(0, &["OK"]);
    }
}

#[test]
fn ringctl_reads_utf16_pem() {
    let (server, files) = with_tls(Program::Ringd);
    for name in ["ca.crt", "server.crt", "server.key"] {
        let text = fs::read_to_string(files.path(name)).unwrap();
        let wide: Vec<u8> = format!("\u{feff}{text}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        files.write(&format!("my-{name}"), wide);
    }
    let line = format!("put k v {}", TLS_FLAGS.replace('=', "=my-"));
    online(&server, &files.path(""), &line).expect(0, &["OK"]);
}

#[test]
fn ringctl_reads_der_like_the_server() {
    let authority = CertificateAuthority::new("ca");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    for name in ["ca.crt", "server.crt", "server.key"] {
        let block = pem::parse(fs::read(files.path(name)).unwrap()).unwrap();
        files.write(name, block.contents());
    }
    let server = Server::start(Program::Ringd, &as_args(&files.for_clients()));
    online(&server, &files.path(""), &format!("put k v {TLS_FLAGS}")).expect(0, &["OK"]);
}

#[test]
fn missing_tls_flags_are_named() {
    for program in [Program::Ringd, Program::Reference] {
        let (server, files) = with_tls(program);
        let plain = Server::start(program, &[]);
        files.write("other.crt", CertificateAuthority::new("other").pem());
        for (server, flags, expected) in [
            (&server, "", ["server expects TLS", "--cacert"]),
            (&server, " --cacert=other.crt", ["no trusted CA", "--cacert"]),
            (
                &server,
                " --cacert=ca.crt",
                ["requires a client certificate", "--cert and --key"],
            ),
            (&plain, " --cacert=ca.crt", ["TLS on this port", "deadline exceeded"]),
        ] {
            // The timeout can end the command at any stage of its dial, before the cause is known.
            wait::until(expected[0], || {
                let output = online(
                    server,
                    &files.path(""),
                    &format!("get k --command-timeout=300ms{flags}"),
                );
                output.expect(1, &[]);
                if expected.iter().all(|text| output.output.contains(text)) {
                    Ok(output)
                } else {
                    Err(output)
                }
            });
        }
    }
}

#[test]
fn duration_without_a_unit_in_the_config_file_warns() {
    let mut server = Server::prepare(Program::Ringd, &[]);
    let file = server.data_directory().with_file_name("config.yaml");
    let text = format!(
        "scrub-interval: 3600\ndata-dir: {}\nlisten-client-urls: http://{}\nlisten-peer-urls: http://{}\n",
        server.data_directory().display(),
        server.address(),
        server.peer_address()
    );
    fs::write(&file, text).unwrap();
    server.set_arguments(&[&format!("--config-file={}", file.display())]);
    server.restart();
    let log = server.log();
    for part in ["line 1: scrub-interval", "nanoseconds", "3600s"] {
        assert!(log.contains(part), "{log}");
    }
}

#[test]
fn data_directory_that_misses_a_member_by_a_level_is_reported() {
    for program in [Program::Ringd, Program::Reference] {
        let mut server = Server::start(program, &[]);
        server.stop();
        let data = server.data_directory().canonicalize().unwrap();
        let remedy = format!("--data-dir={}", data.display());
        for inner in ["member", "member/snap/", "member/wal"] {
            server.set_overrides(&[format!("{remedy}/{inner}")]);
            ProcessOutput::of(server.command(Program::Ringd)).expect(2, &[&format!("pass {remedy}")]);
            assert!(!data.join(inner).join("member").exists());
        }
        server.set_program(Program::Ringd);
        server.set_overrides(&[format!("--data-dir={}", data.parent().unwrap().display())]);
        ProcessOutput::of(server.command(Program::Ringd)).expect(2, &[&format!("did you mean {remedy}?")]);
        assert!(!data.with_file_name("member").exists());
    }
}

#[test]
fn backend_quota_takes_a_unit_in_usage_and_export() {
    let mut server = Server::start(Program::Ringd, &[]);
    server.stop();
    let run = |line: &str| ringctl(&server.data_directory(), line);
    run("usage --from=. -w json --quota-backend-bytes=8GiB").expect(0, &["8589934592"]);
    run("export --data-dir=. --etcd-version=3.7 --quota-backend-bytes=1KiB").expect(0, &["exported", "quota"]);
}

#[test]
fn counts_take_an_exponent() {
    let server = Server::start(Program::Ringd, &[]);
    let run = |line| online(&server, Path::new("/"), line);
    wait::until("the quota", || {
        run("quota set /a --keys 1e+06").output.contains("1000000 keys")
    });
}

#[test]
fn file_url_takes_escapes_and_key_file_a_comment_in_windows_1252() {
    let directory = support::TestDirectory::create().unwrap();
    let key = fs::read(format!("{BACKUP}/identity.txt")).unwrap();
    fs::write(directory.path().join("key"), [b"# Schl\xfcssel\r\n", &key[..]].concat()).unwrap();
    std::os::unix::fs::symlink(BACKUP, directory.path().join("my backup")).unwrap();
    let url = format!("file://{}/my%20backup/target", directory.path().display());
    ringctl(directory.path(), &format!("backup verify {url} --identity=key")).expect(0, &["410d015b"]);
}
