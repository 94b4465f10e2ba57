//! S3 as the backup target, with SeaweedFS on the loopback device of a network namespace.

use super::harness::*;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use support::server::{Program, Server, bound_to_this_thread, tool};
use support::{confined, incompressible, skipped, wait};

const ENDPOINT: &str = "http://127.0.0.1:8333";
const IDENTITIES: &str = r#"{"identities": [{"name": "test", "actions": ["Admin", "Read", "List", "Write"],
    "credentials": [{"accessKey": "test-key", "secretKey": "test-secret"}]}]}"#;
/// Runs a program with the current directory as its /tmp. SeaweedFS has sockets with fixed names there, and cannot
/// replace those of another user. The program is opened first, because it may be below /tmp itself.
const WITH_PRIVATE_TMP: &str = r#"exec 3<"$0" && mount --bind . /tmp && cd /tmp && exec /proc/self/fd/3 "$@""#;

/// The process, and the path of its log.
pub(super) struct BucketServer(Child, PathBuf);

impl BucketServer {
    pub(super) fn spawn(command: &mut Command, directory: &Path) -> BucketServer {
        let path = directory.join("server.log");
        let log = File::create(&path).unwrap();
        command.current_dir(directory).stdout(log.try_clone().unwrap());
        BucketServer(command.stderr(log).spawn().unwrap(), path)
    }

    pub(super) fn seaweedfs(program: PathBuf, directory: &Path, identities: &str) -> BucketServer {
        fs::write(directory.join("s3.json"), identities).unwrap();
        let mut command = bound_to_this_thread("unshare".into());
        command.args(["--mount", "sh", "-c", WITH_PRIVATE_TMP]).arg(program);
        command.env_clear();
        command.args([
            "-logdir=.",
            "server",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-dir=.",
            "-s3",
        ]);
        command.args([
            "-s3.config=s3.json",
            "-s3.localSocket=s3.sock",
            "-filer.localSocket=filer.sock",
        ]);
        command.args([
            "-master.telemetry=false",
            "-master.peers=none",
            "-master.volumeSizeLimitMB=64",
        ]);
        command.args(["-volume.max=32", "-volume.minFreeSpace=0"]);
        let server = BucketServer::spawn(&mut command, directory);
        // SeaweedFS creates a missing bucket on the first write, so a running backup can get there first and make the
        // creation fail with 409.
        wait::until("the bucket", || {
            bucket_request_succeeds("-XPUT") || bucket_request_succeeds("--head")
        });
        server
    }
}

fn bucket_request_succeeds(method_option: &str) -> bool {
    let mut curl = Command::new("curl");
    curl.env_clear()
        .args(["-sf", "--max-time", "30", method_option, &format!("{ENDPOINT}/backups")])
        .args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "test-key:test-secret"])
        .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    output(&mut curl).code == Some(0)
}

impl Drop for BucketServer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
        if std::thread::panicking() {
            let log = fs::read_to_string(&self.1).unwrap_or_default();
            eprintln!("the log of the bucket's server:\n{log}");
        }
    }
}

fn back_up_and_restore(program: PathBuf) {
    let server = Server::subject(&[]);
    // Write enough for more than one part of an S3 multipart upload.
    for index in 0..18 {
        put(&server, &format!("large/{index}"), incompressible(index, 1 << 20));
    }
    let mut backup = BackupFixture::new();
    backup.url = "s3://backups/cluster one/".to_string();
    backup.environment = vec![
        ("AWS_ACCESS_KEY_ID", "test-key".to_string()),
        ("AWS_SECRET_ACCESS_KEY", "test-secret".to_string()),
        ("AWS_ENDPOINT_URL", ENDPOINT.to_string()),
    ];
    backup.start(&server.address(), &[]);
    backup.wait_for_metric("target_errors_total", 1.0);
    let _s3 = BucketServer::seaweedfs(program, backup.scratch.path(), IDENTITIES);
    backup.wait_for_revision(1);
    let middle = put(&server, "key", "before the kill");
    backup.kill();
    let last = put(&server, "key", "after the kill");
    backup.start(&server.address(), &[]);
    backup.wait_for_revision(last);
    backup.stop();

    assert_eq!(backup.ranges(), [(middle - 1, last)]);
    assert_succeeds(backup.run("verify", &[]));
    let restored = backup.serve(Program::Ringd, &["--to-revision", &middle.to_string()]);
    assert_same_history(&server, &restored, middle);

    // Each source of a diff can have its own variables, which replace all of the common ones.
    let diff = |side: &str| {
        let mut command = ringctl(&["diff", &format!("{}@{middle}", backup.url), &backup.url]);
        command
            .envs(backup.environment.clone())
            .env("AWS_SECRET_ACCESS_KEY", "wrong");
        for (name, value) in &backup.environment {
            command
                .env(format!("A_{name}"), value)
                .env(format!("{side}_{name}"), value);
        }
        output(&mut command)
    };
    assert_eq!(diff("B").out, "changed \"key\"\n");
    assert_fails(diff("A"), &["B: ", "SignatureDoesNotMatch"]);

    backup.start(&server.address(), &["--retention=1s", "--full-interval=1s"]);
    wait::until("the removal", || backup.ranges() == [(last, last)]);
    backup.kill();

    // A line ending comes from a CRLF file, or from a Kubernetes secret that `echo` wrote.
    backup.environment.push(("AWS_REGION", "us-east-1".to_string()));
    backup.environment.push(("AWS_SESSION_TOKEN", String::new()));
    backup.environment.iter_mut().for_each(|(_, value)| *value += "\r\n");
    backup.url += "\r";
    assert_succeeds(backup.run("list", &[]));
    for index in [0, 3, 4] {
        let valid = std::mem::replace(&mut backup.environment[index].1, "two\nlines".to_string());
        assert_fails(backup.run("list", &[]), &[backup.environment[index].0]);
        backup.environment[index].1 = valid;
    }
    for (url, text) in [
        ("s3://my bucket/x", "bucket name"),
        ("s3://id:pass/word@backups", "AWS_ACCESS_KEY_ID"),
    ] {
        let valid = std::mem::replace(&mut backup.url, url.to_string());
        let refusal = backup.run("list", &[]);
        assert!(!refusal.error.contains("pass"), "{refusal:?}");
        assert_fails(refusal, &[text]);
        backup.url = valid;
    }
    backup.environment[1].1 = "wrong".to_string();
    assert_fails(
        backup.run("list", &[]),
        &["failed to list s3://backups/", "SignatureDoesNotMatch"],
    );
}

/// The URL of a proxy for the S3 server that fails every request for a range, which only a restore depends on.
fn proxy_without_ranges() -> String {
    proxy(|bytes| !String::from_utf8_lossy(bytes).contains("\nrange:"))
}

/// The URL of a proxy for the S3 server. `passes` may change what a client sends, or end its connection.
pub(super) fn proxy(passes: fn(&mut [u8]) -> bool) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let relay = move |mut client: TcpStream| {
        let mut server = TcpStream::connect(ENDPOINT.trim_start_matches("http://"))?;
        let mut responses = (server.try_clone()?, client.try_clone()?);
        std::thread::spawn(move || io::copy(&mut responses.0, &mut responses.1));
        let mut buffer = [0; 8192];
        loop {
            let length = client.read(&mut buffer)?;
            if length == 0 || !passes(&mut buffer[..length]) {
                return server.shutdown(Shutdown::Both);
            }
            server.write_all(&buffer[..length])?;
        }
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            std::thread::spawn(move || relay(client));
        }
    });
    url
}

#[test]
fn backup_is_ready_only_once_it_was_written_and_read_back() {
    with_s3_program(|program| {
        let server = Server::subject(&[]);
        let mut backup = BackupFixture::new();
        backup.url = "s3://backups/ready".to_string();
        let _s3 = BucketServer::seaweedfs(program, backup.scratch.path(), IDENTITIES);
        for (endpoint, key, expected) in [
            (&*proxy_without_ranges(), "test-secret", "see the log"),
            (ENDPOINT, "wrong", "the backup target does not work"),
            (ENDPOINT, "test-secret", "ok\n"),
        ] {
            backup.environment = vec![
                ("AWS_ACCESS_KEY_ID", "test-key".to_string()),
                ("AWS_SECRET_ACCESS_KEY", key.to_string()),
                ("AWS_ENDPOINT_URL", endpoint.to_string()),
            ];
            backup.start(&server.address(), &[]);
            if expected != "ok\n" {
                wait::until("an outcome", || {
                    backup.metric("target_errors_total") + backup.metric("revision") > 0.0
                });
                assert_eq!(backup.metric("age_seconds"), f64::INFINITY);
            }
            wait::until(expected, || backup.get("/readyz").contains(expected));
            backup.kill();
        }
        assert_succeeds(backup.restore(&[]));
    });
}

#[test]
fn backup_to_s3_waits_for_the_server_resumes_restores_and_expires() {
    with_s3_program(back_up_and_restore);
}

pub(super) fn with_s3_program(test: fn(PathBuf)) {
    let program = tool("").join("seaweedfs/weed");
    match program.exists() {
        true => confined::in_network_namespace(move || test(program)),
        false => skipped("SeaweedFS, which scripts/setup-tests installs if micromamba is available"),
    }
}
