//! A member is not left open, or started on an empty store, by a web page, a slip in its settings or a crash.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::exited::ProcessOutput;
use support::http::{HttpResponse, send_raw};
use support::ports::ReservedPort;
use support::server::{Program, Server, bound_to_this_thread};
use support::wait;

const KEY: &str = r#"{"key":"YQ=="}"#;
const VALID: &str = "The configuration is valid";

fn send(address: &str, line: &str, fields: &str, body: &str) -> HttpResponse {
    let length = body.len();
    let head = format!("{line} HTTP/1.1\r\n{fields}\r\nContent-Length: {length}\r\nConnection: close");
    send_raw(address, "POST", format!("{head}\r\n\r\n{body}").as_bytes())
}

fn call(server: &Server, method: &str) -> String {
    send(&server.address(), &format!("POST /v3/kv/{method}"), "Host: x", KEY).body
}

fn has_key(server: &Server) -> bool {
    call(server, "range").contains(r#""count":"1""#)
}

/// Runs `ringd --check-config` in `directory`.
fn check(directory: &Path, flags: &[&str], variables: &[(&str, &str)]) -> ProcessOutput {
    let mut command = bound_to_this_thread(Program::Ringd.path());
    command.current_dir(directory).env_clear().envs(variables.to_vec());
    command.arg("--check-config").args(flags);
    ProcessOutput::of(command)
}

#[test]
fn foreign_origin_is_refused_on_every_port() {
    let port = ReservedPort::reserve();
    let metrics = format!("127.0.0.1:{}", port.number());
    let server = Server::start(Program::Ringd, &[&format!("--listen-metrics-urls=http://{metrics}")]);
    call(&server, "put");
    let (client, peer) = (server.address(), server.peer_address());
    for page in [
        "Host: 127.0.0.1:1\r\nOrigin: http://page.example",
        "Host: 127.0.0.1:1\r\nOrigin: http://127.0.0.1:2",
        "Host: 127.0.0.1:1\r\nOrigin: null",
        "Host: rebound.example:1\r\nOrigin: http://rebound.example:1",
    ] {
        for (address, line, body) in [
            (&client, "POST /v3/kv/deleterange", KEY),
            (&client, "POST /v3beta/kv/range", KEY),
            (&client, "OPTIONS /v3/kv/range", ""),
            (&client, "GET /debug/vars", ""),
            (&metrics, "GET /metrics", ""),
            (&peer, "GET /members", ""),
            (&peer, "POST /raft", ""),
        ] {
            let response = send(address, line, page, body);
            assert_eq!(response.status, 403, "{line} with {page}");
            assert_eq!(response.field("access-control-allow-origin"), None);
        }
        let upgrade = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a";
        assert_eq!(
            send(&client, "GET /v3/watch", &format!("{page}\r\n{upgrade}"), "").status,
            403
        );
    }
    assert!(has_key(&server));
    let rebound = "Host: rebound.example:1\r\nAccept: */*";
    assert_eq!(send(&peer, "GET /raft/stream/message/1", rebound, "").status, 403);
    assert_eq!(
        send(&peer, "GET /members", "Host: localhost\r\nAccept: */*", "").status,
        200
    );
    let own = format!("Host: {client}\r\nOrigin: http://{client}");
    assert_eq!(send(&client, "POST /v3/kv/range", &own, KEY).status, 200);
}

#[test]
fn cors_admits_its_origins_but_not_to_the_peer_port() {
    let page = "Host: x\r\nOrigin: https://page.example";
    for (flag, allowed) in [
        ("--cors=*", "*"),
        ("--cors=https://Page.example/", "https://page.example"),
    ] {
        let server = Server::start(Program::Ringd, &[flag]);
        let response = send(&server.address(), "POST /v3/kv/range", page, KEY);
        assert_eq!(response.status, 200);
        assert_eq!(response.field("access-control-allow-origin"), Some(allowed));
        assert_eq!(send(&server.peer_address(), "GET /members", page, "").status, 403);
    }
}

#[test]
fn config_file_that_would_drop_a_protection_is_refused() {
    let directory = support::TestDirectory::create().expect("a directory");
    let run = |text: &str, flags: &[&str], variables: &[(&str, &str)]| {
        fs::write(directory.path().join("file"), text).expect("a file");
        check(directory.path(), &[&["--config-file=file"], flags].concat(), variables)
    };
    let hint = "did you mean client-transport-security.client-cert-auth?";
    for (text, cause) in [
        ("client_cert_auth: true", hint),
        ("clientCertAuth: true", hint),
        ("client-transport-security: {client_cert_auth: true}", hint),
        ("client-transport-security: {client-crl-file: a}", "client-crl-file"),
        ("client-transport-security: {allowed-cn: [a]}", "allowed-cn"),
        ("peer-transport-security: {peer-client-cert-auth: true}", "unsafe"),
        ("client_transport_security: &a {cert-file: a}", "unsafe"),
        ("etcd: {server: {trusted-ca-file: a}}", "line 1: etcd: "),
        ("tls: {enabled: true}", "line 1: tls: "),
        ("root-password: a", "initial-root-password-file"),
        ("data_dir: a", "did you mean data-dir?"),
        ("name: a\n---\nclient-cert-auth: true", "second YAML document"),
        (
            "client-cert-auth: true\nclient-transport-security: {client-cert-auth: false}",
            "turns off what another key",
        ),
    ] {
        run(text, &[], &[]).expect(2, &[cause]);
    }
    run("name: a", &["--client-cert-auth"], &[]).expect(2, &["--client-cert-auth: a config file overrides"]);
    run("name: a", &[], &[("ETCD_TRUSTED_CA_FILE", "a")]).expect(2, &["--trusted-ca-file: a config file overrides"]);
    for harmless in [
        "client_cert_auth: false\nauthor: me\nproxy: 'off'",
        "client-transport-security: {ca-file: '', allowed-cn: [], skip-client-san-verification: true}",
        "tls: &tls {auto-tls: true}\npeer-transport-security: {<<: *tls}",
    ] {
        run(harmless, &[], &[("ETCD_CLIENT_CERT_AUTH", "false")]).expect(0, &[VALID]);
    }
}

#[test]
fn misspelt_variable_that_protects_or_selects_the_data_is_refused() {
    let directory = support::TestDirectory::create().expect("a directory");
    // RINGD_CLIENT_CERT_AUTH is what a user would guess from the program's name.
    for (name, intended) in [
        ("ETCD_CLIENT_CERTS_AUTH", "ETCD_CLIENT_CERT_AUTH"),
        ("ETCD_CLIENT_AUTH_CERT", "ETCD_CLIENT_CERT_AUTH"),
        (
            "ETCD_CLIENT_TRANSPORT_SECURITY_CLIENT_CERT_AUTH",
            "ETCD_CLIENT_CERT_AUTH",
        ),
        ("etcd_client_cert_auth", "ETCD_CLIENT_CERT_AUTH"),
        ("RINGD_CLIENT_CERT_AUTH", "ETCD_CLIENT_CERT_AUTH"),
        ("ETCD_PEER_CERT_AUTH", "ETCD_PEER_CLIENT_CERT_AUTH"),
        ("ETCD_CA_FILE", "ETCD_TRUSTED_CA_FILE"),
        ("ETCD_ROOT_PASSWORD", "ETCD_INITIAL_ROOT_PASSWORD_FILE"),
        ("ETCD_DATADIR", "ETCD_DATA_DIR"),
        ("\u{feff}ETCD_DATA_DIR", "ETCD_DATA_DIR"),
    ] {
        check(directory.path(), &[], &[(name, "true")]).expect(2, &[&format!("set {intended},")]);
    }
    let of_other_programs = [
        "ETCD_CACERT",
        "ETCD_CERT",
        "ETCD_CONF_FILE",
        "ETCD_BASE_DIR",
        "ETCD_BIN_DIR",
        "ETCD_INIT_SNAPSHOT_FILENAME",
        "ETCD_CLUSTER_DOMAIN",
        "ETCD_DAEMON_USER",
        "ETCD_ROOT_PASSWORD",
        "ETCD_TLS_SERVICE_HOST",
        "etcd_data_dir",
    ];
    check(
        directory.path(),
        &["--data-dir=a"],
        &of_other_programs.map(|name| (name, "a")),
    )
    .expect(0, &[VALID]);
}

#[test]
fn certificate_flags_that_keep_nobody_out_are_refused() {
    let authority = CertificateAuthority::new("authority");
    let files = TlsFiles::of(&authority, &authority.certify("member"));
    for (side, prefix, flags) in [
        ("client", "", files.for_clients()),
        ("peer", "peer-", files.for_peers()),
    ] {
        let run = |urls: &str, flags: &[&str]| {
            let listen = format!("--listen-{side}-urls={urls}");
            let common = [&listen, "--advertise-client-urls=http://127.0.0.1:1"];
            check(&files.path(""), &[&common, flags].concat(), &[])
        };
        let [certificate, key, ca, demand] = as_args(&flags)[..] else {
            panic!("{flags:?}")
        };
        let (plain, tls) = ("http://127.0.0.1:1", "https://127.0.0.1:2");
        let (auto, names) = (
            format!("--{prefix}auto-tls"),
            format!("--{side}-cert-allowed-hostname=a"),
        );
        for (urls, flags, cause) in [
            (plain, &[certificate, key, ca, demand][..], "uses https"),
            (tls, &[&auto, ca, demand], "asks for no certificate"),
            (tls, &[certificate, key, demand], "every public CA"),
            (tls, &[certificate, key, &names], "no certificate is asked for"),
        ] {
            run(urls, flags).expect(2, &["would keep nobody out", cause]);
        }
        run(&format!("{plain},{tls}"), &[certificate, key, ca, demand]).expect(0, &[VALID]);
        // A member with an http peer URL needs the CA to dial the others.
        run(plain, &[certificate, key, ca]).expect(if side == "peer" { 0 } else { 2 }, &[]);
    }
}

#[test]
fn settings_with_a_carriage_return_select_the_same_store() {
    let mut server = Server::start(Program::Ringd, &[]);
    call(&server, "put");
    server.stop();
    let data = format!("{}\r", server.data_directory().display());
    let original = server.command(Program::Ringd);
    let mut command = bound_to_this_thread(Program::Ringd.path());
    let after_data_directory = original.get_args().skip_while(|flag| *flag != "--data-dir").skip(2);
    let flags = after_data_directory.map(|flag| format!("{}\r", flag.display()));
    command.args(flags).arg("--pre-vote\r");
    command.envs([("ETCD_DATA_DIR", &*data), ("ETCD_WAL_DIR", "\r"), ("ETCD_CORES", "1\r")]);
    command.current_dir(server.data_directory().with_file_name(""));
    server.spawn_command(command).expect("it starts");
    server.wait_until_healthy().expect("it serves");
    assert!(has_key(&server) && !Path::new(&data).exists());

    let directory = support::TestDirectory::create().expect("a directory");
    check(directory.path(), &["--name=a", "\r"], &[]).expect(2, &["flags may be missing", "CRLF"]);
    check(directory.path(), &["--data-dir=base\r/m1\r"], &[]).expect(2, &["--data-dir", "CRLF"]);
    check(directory.path(), &[], &[("ETCD_DATA_DIR", "\"m1\"")]).expect(2, &["ETCD_DATA_DIR", "a quote"]);
}

#[test]
fn data_in_a_directory_with_a_carriage_return_is_not_left_behind() {
    let mut server = Server::start(Program::Ringd, &[]);
    server.stop();
    let directory = support::TestDirectory::create().expect("a directory");
    let copy = |from: &Path, name: &str| {
        let mut command = Command::new("cp");
        command
            .args(["-a", "--sparse=always"])
            .arg(from)
            .arg(directory.path().join(name));
        ProcessOutput::of(command).expect(0, &[]);
    };
    let run = |variable, value| check(directory.path(), &[], &[(variable, value)]);
    let data = server.data_directory();
    copy(&data, "m1\r");
    copy(&data, "m2\r.etcd");
    copy(&data.join("member/wal"), "wal\r");
    for (variable, value, found) in [
        ("ETCD_DATA_DIR", "m1\r", r#""m1\r""#),
        ("ETCD_DATA_DIR", "m1", r#""m1\r""#),
        ("ETCD_NAME", "m2\r", r#""m2\r.etcd""#),
        ("ETCD_WAL_DIR", "wal\r", r#""wal\r""#),
    ] {
        run(variable, value).expect(2, &[found, "CRLF", "move that directory"]);
    }
    copy(&data, "m1");
    run("ETCD_DATA_DIR", "m1\r").expect(2, &["move that directory"]);
    run("ETCD_DATA_DIR", "m1").expect(0, &[VALID]);
}

#[test]
fn fatal_signal_leaves_no_core_file() {
    for signal in ["QUIT", "ABRT"] {
        let directory = support::TestDirectory::create().expect("a directory");
        let mut server = Server::prepare(Program::Ringd, &[]);
        let original = server.command(Program::Ringd);
        let mut command = bound_to_this_thread("sh".into());
        command.args([
            "-c",
            r#"ulimit -S -c "$(ulimit -H -c)"; exec env --default-signal "$@""#,
            "-",
        ]);
        command.arg(original.get_program()).args(original.get_args());
        command.current_dir(directory.path());
        server.spawn_command(command).expect("it starts");
        server.wait_until_healthy().expect("it serves");
        // A handler in `core_pattern` gets the memory that this mask selects, whatever the limit is.
        let mask = fs::read_to_string(format!("/proc/{}/coredump_filter", server.process_id()));
        server.signal(signal);
        assert_eq!(server.wait_for_exit().code(), None);
        assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), 0);
        assert_eq!(mask.expect("a mask").trim(), "00000000");
    }
}

#[test]
fn logs_are_private_after_a_rotation_unless_a_group_was_given_access() {
    for (before, after) in [(0o644, 0o600), (0o600, 0o600), (0o640, 0o640)] {
        let directory = support::TestDirectory::create().expect("a directory");
        let log = directory.path().join("ringd.log");
        fs::write(&log, vec![b'\n'; 1 << 20]).expect("a full log");
        fs::set_permissions(&log, fs::Permissions::from_mode(before)).expect("a mode");
        let flags = [
            &format!("--log-outputs={}", log.display()),
            "--log-level=info",
            "--enable-log-rotation",
            r#"--log-rotation-config-json={"maxsize": 1, "compress": true}"#,
        ];
        let _server = Server::start(Program::Ringd, &flags);
        let files = || Vec::from_iter(fs::read_dir(directory.path()).expect("a directory").flatten());
        wait::until("the rotated log is compressed", || {
            let files = files();
            files.len() == 2 && files.iter().any(|file| file.path().extension() == Some("gz".as_ref()))
        });
        for file in files() {
            assert_eq!(file.metadata().expect("a file").mode() & 0o777, after, "{file:?}");
        }
    }
}
