//! Backups to MinIO with TLS and Object Lock, to Azurite, and through Google's client. Each server runs on the loopback
//! device of a network namespace.

use super::harness::*;
use super::s3::{self, BucketServer};
use base64::prelude::{BASE64_STANDARD, Engine};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::server::{Program, Server, bound_to_this_thread, tool};
use support::{confined, incompressible, skipped, wait};

const MINIO: &str = "https://127.0.0.1:9000";
const AZURITE: &str = "https://127.0.0.1:10000/account";
const AZURE_KEY: &str = "the key of the test's account";
const OPEN_IDENTITIES: &str = r#"{"identities": [{"name": "anonymous", "actions": ["Read", "List", "Write"]},
    {"name": "test", "actions": ["Admin"], "credentials": [{"accessKey": "test-key", "secretKey": "test-secret"}]}]}"#;

/// Runs a command line without quotes in a directory, and returns its output.
fn openssl(directory: &Path, line: &str) -> String {
    let mut command = Command::new("openssl");
    assert_succeeds(output(command.current_dir(directory).args(line.split(' ')))).out
}

/// Writes `private.key` and `public.crt`, which is marked as a CA, and returns the path of the certificate.
fn self_signed(directory: &Path, names: &str) -> String {
    let line = format!("req -x509 -newkey rsa:2048 -nodes -keyout private.key -out public.crt -subj {names}");
    openssl(directory, &line);
    directory.join("public.crt").display().to_string()
}

fn curl(certificate: &str) -> Command {
    let mut curl = Command::new("curl");
    curl.env_clear()
        .args(["-sSf", "--max-time", "30", "--cacert", certificate]);
    curl
}

/// Backs up more than one part of an upload, restores it, and lets it expire.
fn back_up_restore_and_expire(backup: &mut BackupFixture) {
    let server = Server::subject(&[]);
    for index in 0..17 {
        put(&server, &format!("large/{index}"), incompressible(index, 1 << 20));
    }
    backup.start(&server.address(), &[]);
    backup.wait_for_revision(1);
    let middle = put(&server, "key", "first");
    let last = put(&server, "key", "second");
    backup.wait_for_revision(last);
    backup.stop();
    let restored = backup.serve(Program::Ringd, &["--to-revision", &middle.to_string()]);
    assert_same_history(&server, &restored, middle);

    backup.start(&server.address(), &["--retention=1s", "--full-interval=1s"]);
    wait::until("the removal", || backup.ranges() == [(last, last)]);
    backup.kill();
}

#[test]
fn backup_to_s3_with_object_lock_and_a_private_ca_works_and_errors_name_their_cause() {
    let program = tool("").join("minio/minio");
    if !program.exists() {
        return skipped("MinIO, which scripts/setup-tests installs if micromamba is available");
    }
    confined::in_network_namespace(move || back_up_to_minio(program));
}

fn signed_curl(certificate: &str) -> Command {
    let mut curl = curl(certificate);
    curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "test-key:test-secret"]);
    curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    curl
}

/// Overwrites and deletes every object of a locked backup, and then starts another backup there.
fn restore_deleted_objects(backup: &BackupFixture, request: &dyn Fn(&[&str], &str) -> String) {
    let expected = assert_succeeds(backup.restore(&[])).out;
    let file = fs::read(backup.path("restored.db")).unwrap();
    let listing = request(&["-XGET"], "?list-type=2");
    for rest in listing.split("<Key>").skip(1) {
        let path = format!("/{}", rest.split_once('<').unwrap().0);
        if path.ends_with(".full") {
            let checksum = "content-md5: ndTkYSaMgDT1yFZOFVxnpg==";
            request(&["-XPUT", "-H", checksum, "--data-binary", "x"], &path);
        }
        request(&["-XDELETE"], &path);
    }
    assert_fails(backup.restore(&[]), &["has no backup", "--s3-versions"]);
    assert_fails(backup.run("run", &["--s3-versions"]), &["only for commands that read"]);
    assert_succeeds(backup.run("verify", &["--s3-versions"]));
    assert_eq!(assert_succeeds(backup.restore(&["--s3-versions"])).out, expected);
    assert!(fs::read(backup.path("restored.db")).unwrap() == file);
    // The other checks need a backup that is visible.
    let mut next = BackupFixture::new();
    next.url.clone_from(&backup.url);
    next.environment.clone_from(&backup.environment);
    let server = Server::subject(&[]);
    next.start(&server.address(), &[]);
    next.wait_for_revision(1);
    // Both timelines have the number 1, and the later one is behind.
    let later = format!(
        "the history broke before timeline {}",
        next.timelines()[0]["id"].as_str().unwrap()
    );
    assert_fails(backup.restore(&["--s3-versions"]), &[&later]);
}

fn back_up_to_minio(program: PathBuf) {
    let mut backup = BackupFixture::new();
    let directory = support::TestDirectory::create().unwrap();
    let certificate = self_signed(directory.path(), "/CN=127.0.0.1");
    backup.url = "s3://locked/cluster".to_string();
    backup.environment = vec![
        ("AWS_ACCESS_KEY_ID", "test-key".to_string()),
        ("AWS_SECRET_ACCESS_KEY", "test-secret".to_string()),
        ("AWS_ENDPOINT_URL", MINIO.to_string()),
    ];
    assert_fails(backup.run("list", &[]), &["Connection refused"]);
    // No resolver is asked for a name with so long a label.
    let unknown = format!("--s3-endpoint=http://{}.invalid", "a".repeat(64));
    assert_fails(backup.run("list", &[&unknown]), &["dns error"]);

    let mut command = bound_to_this_thread(program);
    command.env_clear().env("HOME", directory.path());
    command.envs([("MINIO_ROOT_USER", "test-key"), ("MINIO_ROOT_PASSWORD", "test-secret")]);
    command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
    command.args(["server", "--address=127.0.0.1:9000", "--certs-dir=.", "data"]);
    let _minio = BucketServer::spawn(&mut command, directory.path());
    let request = |path: &str, arguments: &[&str]| {
        let mut curl = signed_curl(&certificate);
        output(curl.arg("-XPUT").args(arguments).arg(format!("{MINIO}/{path}")))
    };
    wait::until("the bucket", || {
        request("locked", &["-H", "x-amz-bucket-object-lock-enabled: true"]).code == Some(0)
    });
    let rule = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
                <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
    assert_succeeds(request("locked?object-lock=", &["--data-binary", rule]));
    assert_fails(backup.run("list", &[]), &["is not trusted", "AWS_CA_BUNDLE"]);

    let bundle = directory.path().join("bundle.pem");
    let text = fs::read_to_string(&certificate).unwrap();
    fs::write(&bundle, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
    backup.environment.push(("AWS_CA_BUNDLE", bundle.display().to_string()));
    back_up_restore_and_expire(&mut backup);
    restore_deleted_objects(&backup, &|method, path| {
        let mut curl = signed_curl(&certificate);
        assert_succeeds(output(curl.args(method).arg(format!("{MINIO}/locked{path}")))).out
    });
    let other_name = "--s3-endpoint=https://localhost:9000";
    assert_fails(backup.run("list", &[other_name]), &["not valid for name"]);
    backup.environment[3].0 = "SSL_CERT_FILE";
    assert_succeeds(backup.run("list", &[]));
    // This directory stands for the system's CAs.
    backup.environment[3] = ("SSL_CERT_DIR", directory.path().display().to_string());
    assert_succeeds(backup.run("list", &[]));
    backup
        .environment
        .push(("HTTPS_PROXY", "http://127.0.0.1:9001".to_string()));
    assert_fails(backup.run("list", &[]), &["Connection refused"]);
}

/// A shared access signature with these parameters, which are signed as `text`.
fn sas(directory: &Path, parameters: &str, text: &str) -> String {
    fs::write(directory.join("text"), text).unwrap();
    let mut command = Command::new("openssl");
    command.args(["dgst", "-sha256", "-binary", "-hmac", AZURE_KEY, "text"]);
    let signature = BASE64_STANDARD.encode(command.current_dir(directory).output().unwrap().stdout);
    let signature = signature.replace('+', "%2B").replace('/', "%2F").replace('=', "%3D");
    format!("sv=2019-12-12&se=2999-01-01&{parameters}&sig={signature}")
}

#[test]
fn backup_to_azure_works_with_a_sas_of_the_container_and_with_the_account_key() {
    confined::in_network_namespace(|| {
        let scratch = support::TestDirectory::create().unwrap();
        let directory = scratch.path();
        let certificate = self_signed(directory, "/CN=bucket -addext subjectAltName=IP:127.0.0.1");
        let key = BASE64_STANDARD.encode(AZURE_KEY);
        let mut command = bound_to_this_thread("node".into());
        command.arg(tool("azurite/node_modules/azurite/dist/src/blob/main.js"));
        command.args(["--disableTelemetry", "--inMemoryPersistence", "--silent"]);
        command.args(["--blobHost=127.0.0.1", "--cert=public.crt", "--key=private.key"]);
        let _azurite = BucketServer::spawn(command.env("AZURITE_ACCOUNTS", format!("account:{key}")), directory);
        let text = "account\nc\nb\nc\n\n2999-01-01\n\n\n2019-12-12\n";
        let url = format!(
            "{AZURITE}/backups?restype=container&{}",
            sas(directory, "sp=c&ss=b&srt=c", text)
        );
        wait::until("the container", || {
            output(curl(&certificate).args(["-XPUT", &url])).code == Some(0)
        });
        let container_sas = |permissions: &str| {
            let text = format!("{permissions}\n\n2999-01-01\n/blob/account/backups\n\n\n\n2019-12-12\nc\n\n\n\n\n\n");
            sas(directory, &format!("sp={permissions}&sr=c"), &text)
        };

        let mut backup = BackupFixture::new();
        backup.url = "az://backups/cluster one".to_string();
        backup.environment = vec![
            ("SSL_CERT_FILE", certificate.clone()),
            ("AZURE_STORAGE_SERVICE_ENDPOINT", format!("{AZURITE}/\n")),
            ("AZURE_STORAGE_SAS_TOKEN", container_sas("rwdl")),
        ];
        back_up_restore_and_expire(&mut backup);

        // Each side of a diff has its own variables, and reading needs no more than these permissions.
        let mut diff = ringctl(&["diff", &backup.url, &backup.url]);
        diff.env("SSL_CERT_FILE", &certificate);
        let reader = format!("BlobEndpoint={AZURITE};SharedAccessSignature={}", container_sas("rl"));
        diff.env("A_AZURE_STORAGE_CONNECTION_STRING", reader);
        diff.env("B_AZURE_STORAGE_SERVICE_ENDPOINT", AZURITE);
        diff.envs([("B_AZURE_STORAGE_ACCOUNT", "account"), ("B_AZURE_STORAGE_KEY", &key)]);
        assert_succeeds(output(&mut diff));

        backup.environment[2].1 = container_sas("r");
        let refusal = backup.run("list", &["--debug"]);
        let (_, signature) = backup.environment[2].1.split_once("sig=").unwrap();
        assert!(!refusal.error.contains(signature), "{refusal:?}");
        assert_fails(refusal, &["403"]);

        // A connection string replaces the SAS, with which nothing could be written.
        backup.url = "az://backups/cluster two".to_string();
        let connection = format!("AccountName=account;AccountKey={key};BlobEndpoint={AZURITE};");
        backup.environment.push(("AZURE_STORAGE_CONNECTION_STRING", connection));
        back_up_restore_and_expire(&mut backup);
    });
}

/// Renames the header with Google's token, so that an S3 server takes the request for an anonymous one.
fn ignore_token(bytes: &mut [u8]) -> bool {
    const HEADER: &[u8] = b"\nauthorization: Bearer eyJ";
    if let Some(start) = bytes.windows(HEADER.len()).position(|window| window == HEADER) {
        bytes[start + 1] = b'x';
    }
    true
}

/// fake-gcs-server lacks the uploads of Google's XML API. Apart from the token, its requests are those of S3.
#[test]
fn backup_through_googles_client_works_on_an_open_s3_server() {
    s3::with_s3_program(|program| {
        let mut backup = BackupFixture::new();
        let _server = BucketServer::seaweedfs(program, backup.scratch.path(), OPEN_IDENTITIES);
        let key = serde_json::json!({
            "type": "service_account",
            "client_email": "backup@example.invalid",
            "private_key_id": "1",
            "private_key": openssl(backup.scratch.path(), "genpkey -algorithm RSA"),
        });
        fs::write(backup.path("key.json"), format!("\u{feff}{key}\r\n")).unwrap();
        backup.url = "gs://backups/cluster one".to_string();
        backup.environment = vec![
            (
                "GOOGLE_APPLICATION_CREDENTIALS",
                backup.path("key.json").display().to_string(),
            ),
            ("GOOGLE_BASE_URL", s3::proxy(ignore_token)),
        ];
        back_up_restore_and_expire(&mut backup);
    });
}

#[test]
fn mistyped_url_of_a_bucket_is_not_a_directory() {
    let scratch = support::TestDirectory::create().unwrap();
    for url in [
        "az:/container/x",
        "AZ:container",
        "gs:/bucket",
        "gcs:bucket",
        "azure://container",
    ] {
        let mut command = ringctl(&["backup", "list", url]);
        assert_fails(output(command.current_dir(scratch.path())), &["invalid backup URL"]);
    }
}
