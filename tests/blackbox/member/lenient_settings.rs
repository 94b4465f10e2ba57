//! ringd starts with the settings that etcd, or an earlier ringd release, starts with.

use ringd_proto::etcdserverpb as pb;
use support::block_on;
use support::server::{Program, Server};

fn expect_put(server: &Server) {
    server.put("k", "v");
}

#[test]
fn log_rotation_without_a_file_warns() {
    let server = Server::start(Program::Ringd, &["--enable-log-rotation"]);
    let log = server.log();
    assert!(log.contains("--enable-log-rotation has no effect"), "{log}");
}

#[test]
fn largest_numbers_and_negative_durations_serve() {
    let numbers = [
        "snapshot-count",
        "snapshot-catchup-entries",
        "max-wals",
        "max-txn-ops",
        "max-request-bytes",
        "auth-token-ttl",
    ];
    let durations = [
        "corrupt-check-time",
        "watch-progress-notify-interval",
        "warning-apply-duration",
    ];
    let numbers = numbers.iter().map(|flag| format!("--{flag}={}", u64::MAX));
    let flags: Vec<String> = numbers.chain(durations.map(|flag| format!("--{flag}=-1s"))).collect();
    let mut flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    flags.push("--max-concurrent-streams=0");
    let mut server = Server::start(Program::Ringd, &flags);
    expect_put(&server);
    server.restart_cleanly();
    expect_put(&server);
}

#[test]
fn merge_keys_give_the_same_name_as_in_etcd_and_top_level_tls_keys_warn() {
    for (lines, name) in [
        ("<<: [*a, *b]", "a"),
        ("<<: *a\nname: c", "c"),
        ("name: c\n<<: *b", "b"),
    ] {
        let mut server = Server::prepare(Program::Ringd, &[]);
        let data = server.data_directory();
        let file = data.with_file_name("config.yaml");
        let text = format!(
            "a: &a {{name: a}}\nb: &b {{name: b}}\n{lines}\ncert-file: unused\ndata-dir: {}\n\
             listen-client-urls: http://{}\nlisten-peer-urls: http://{}\n",
            data.display(),
            server.address(),
            server.peer_address()
        );
        std::fs::write(&file, text).expect("a file");
        server.set_arguments(&[&format!("--config-file={}", file.display())]);
        server.restart();
        let members: pb::MemberListResponse = server.with_channel(async |channel| {
            let request = pb::MemberListRequest::default();
            let listed = channel.call("/etcdserverpb.Cluster/MemberList", &request).await;
            listed.expect("the members")
        });
        assert_eq!(members.members[0].name, name);
        assert!(server.log().contains("cert-file: etcd ignores this key"));
    }
}

#[test]
fn memory_budget_takes_kubernetes_and_decimal_units() {
    for (size, bytes) in [("2Gi", 2u64 << 30), ("2GB", 2_000_000_000)] {
        let flags = ["--log-level=info", &format!("--memory-budget={size}")];
        let log = Server::start(Program::Ringd, &flags).log();
        assert!(log.contains(&format!("\"memory-budget\":{bytes},")), "{log}");
    }
}

#[test]
fn max_txn_ops_of_zero_refuses_only_transactions() {
    use support::etcd;
    for program in [Program::Reference, Program::Ringd] {
        let server = Server::start(program, &["--max-txn-ops=0"]);
        expect_put(&server);
        let txn = etcd::txn([pb::request_op::Request::RequestPut(etcd::put("k", "v"))]);
        let result = block_on(async { server.channel().await.call::<()>(etcd::TXN, &txn).await });
        assert_eq!(
            result.expect_err("a refusal").message,
            "etcdserver: too many operations in txn request"
        );
    }
}
