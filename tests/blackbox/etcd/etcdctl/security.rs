//! TLS flags, password prompts and tokens.

use std::process::Command;

use ringd_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};

use super::comparison::{CLIS, CliComparison, RunningCliProcess, SERVER_FLAGS, prepare, run};
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::cli::{CliProgram, ringctl_path};
use support::server::Server;
use support::{block_on, etcd, grpc::Channel};

#[test]
fn tls_flags_match() {
    let authority = CertificateAuthority::new("ca");
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    files.write("other.crt", CertificateAuthority::new("other").pem());
    let mut comparison = CliComparison::start(&as_args(&files.for_clients()));
    let path = |name: &str| files.path(name).display().to_string();
    let identity = format!("--cert {} --key {}", path("server.crt"), path("server.key"));
    let trusted = format!("{identity} --cacert {}", path("ca.crt"));
    let variables = [("CERT", "server.crt"), ("KEY", "server.key"), ("CACERT", "ca.crt")];
    let variables = variables.map(|(name, file)| format!("ETCDCTL_{name}={}", path(file)));
    for line in [
        format!("put a 1 {trusted}"),
        format!("endpoint health --endpoints https://ENDPOINT {trusted}"),
        format!("get a {identity} --insecure-skip-tls-verify"),
        format!("{} get a", variables.join(" ")),
    ] {
        assert_eq!(comparison.line(&line).code, Some(0), "{line}");
    }
    for flags in [
        format!("{identity} --cacert {}", path("other.crt")),
        format!("--cacert {}", path("ca.crt")),
        format!("--endpoints http://ENDPOINT {trusted}"),
        "--insecure-transport=false".to_string(),
    ] {
        let line = format!("get a --command-timeout 300ms {flags}");
        assert_eq!(comparison.line(&line).code, Some(1), "{line}");
    }
}

#[test]
fn password_prompts_match() {
    let mut comparison = CliComparison::start(&[]);
    for input in ["one\ntwo\n", "\n", " two words \r\ntwo words\n"] {
        comparison.with_input("user add root", input);
    }
    comparison.with_input("user add ann --interactive=false", "  first second\n");
    assert_eq!(comparison.line("auth enable").code, Some(0));
    assert_eq!(
        comparison.with_input("user list --user root", "two words\n").code,
        Some(0)
    );
    assert_eq!(comparison.with_input("user list --user root", "wrong\n").code, Some(2));
    comparison.with_input("user list --user root", "");
    comparison.with_input("txn --user root", "two words\n\nput a 1\n\n\n");
    comparison.with_input("user passwd ann --user ann", "a:b\na:b\nfirst\n");
    comparison.lines(&[
        "user get ann --user ann:a:b",
        "user get ann --user ann --password a:b",
        "ETCDCTL_USER=ann ETCDCTL_PASSWORD=a:b user get ann",
        "endpoint health --user ann:a:b",
        "endpoint health --user ann:wrong",
        "get a --user ann:",
    ]);
    let mirror = "make-mirror ENDPOINT --endpoints ENDPOINT --dest-user root";
    assert_eq!(comparison.with_input(mirror, "wrong\n").out, "Destination Password: \n");
}

#[test]
fn password_is_not_echoed_on_a_terminal() {
    let server = Server::subject(&SERVER_FLAGS);
    let line = format!(
        "{} --endpoints {} user add ann; stty -a",
        ringctl_path().display(),
        server.address()
    );
    let mut script = Command::new("script");
    script.args([
        "--quiet",
        "--flush",
        "--echo",
        "always",
        "--command",
        &line,
        "/dev/null",
    ]);
    let mut terminal = RunningCliProcess::start(script);
    for prompt in ["Password of ann: ", "confirmation: "] {
        terminal.wait_for_output(prompt);
        terminal.send("hidden\n");
    }
    terminal.wait_for_output("User ann created");
    terminal.wait_for_output(" echo ");
    let output = terminal.finish();
    assert!(!output.out.contains("hidden"), "{output:?}");
}

#[test]
fn given_token_authenticates_and_debug_hides_secrets() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let key = directory.path().join("key");
    std::fs::write(&key, "a key that signs the tokens of this test").expect("a file");
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display());
    let server = Server::subject(&[&SERVER_FLAGS[..], &[&jwt]].concat());
    prepare(&server, "user add root:secret");
    prepare(&server, "auth enable");
    let token = block_on(async {
        let channel = Channel::connect(&server.address()).await;
        let request = AuthenticateRequest {
            name: "root".into(),
            password: "secret".into(),
        };
        let channel = channel.expect("a connection");
        let response = channel.call::<AuthenticateResponse>(etcd::AUTHENTICATE, &request);
        response.await.expect("a token").token
    });
    for (token, code) in [(token.as_str(), 0), ("invalid", 1)] {
        let line = format!("user list --auth-jwt-token {token} --user ignored");
        let [ours, theirs] = CLIS.map(|cli| run(cli, &server.address(), &line, ""));
        assert!(ours == theirs && ours.code == Some(code), "{ours:?} {theirs:?}");
    }
    for flags in [
        "--user root:secret",
        "--user root --password secret",
        &format!("--auth-jwt-token {token}"),
    ] {
        let output = run(
            CliProgram::Ringctl,
            &server.address(),
            &format!("user list --debug {flags}"),
            "",
        );
        let is_hidden = !output.error.contains("secret") && !output.error.contains(&token);
        assert!(
            output.code == Some(0) && output.error.contains("<hidden>") && is_hidden,
            "{output:?}"
        );
    }
}
