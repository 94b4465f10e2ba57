//! A member that cannot serve completes no handshake that a balancer waits for, while probes and ringctl reach it.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use ringd_log_core::boot::directory::PARTIAL_FILE;
use ringd_proto::etcdserverpb as pb;
use tokio::time::{sleep, timeout};

use crate::repair;
use crate::waiting_writes::call_frames;
use support::{
    block_on,
    certificates::{CertificateAuthority, TlsFiles, as_args},
    cli::CliProgram,
    cluster::Cluster,
    etcd,
    frames::{GOAWAY, RST_STREAM, RawConnection, SETTINGS},
    grpc::Channel,
    http::status_with_tls,
    server::{Program, Server},
    wait,
};

const LONGER_THAN_SERVER_TIMEOUTS: Duration = Duration::from_secs(11);

/// Kills a cluster, and starts only its first member again.
fn restarted_alone(program: Program, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start_with(&[program; 3], flags);
    cluster.members[0].stop();
    cluster.members[1..].iter_mut().for_each(Server::kill);
    cluster.members[0].spawn().expect("it starts");
    wait::until("it listens", || TcpStream::connect(cluster.members[0].address()));
    cluster
}

/// The payload of the next frame of this kind.
fn await_frame(connection: &mut RawConnection, kind: u8) -> Vec<u8> {
    let deadline = Instant::now() + wait::LIMIT;
    let mut frames = std::iter::from_fn(|| connection.next(deadline).expect("an open connection"));
    frames.find(|frame| frame.kind == kind).expect("the frame").payload
}

#[test]
fn member_without_its_peers_holds_handshakes_and_calls_until_it_is_ready_as_etcd_does() {
    let check = async |program| {
        let mut cluster = restarted_alone(program, &[]);
        let mut balancer = RawConnection::connect(&cluster.members[0].address()).expect("a connection");
        let channel = cluster.members[0].channel().await;
        let put = tokio::spawn(async move { channel.try_put("key", "value").await });
        sleep(LONGER_THAN_SERVER_TIMEOUTS).await;
        let frame = balancer.next(Instant::now() + Duration::from_millis(100));
        assert!(matches!(frame, Ok(None)), "{program:?}: {frame:?}");
        if program == Program::Ringd {
            let status = cluster.run_cli(CliProgram::Ringctl, &[0], &["endpoint", "status"]);
            assert_eq!(status.code, Some(0), "{status:?}");
        }
        cluster.members[1].spawn().expect("it starts");
        await_frame(&mut balancer, SETTINGS);
        assert_eq!(put.await.expect("no panic"), Ok(2), "{program:?}");
    };
    block_on(async { tokio::join!(check(Program::Reference), check(Program::Ringd)) });
}

#[test]
fn member_without_its_peers_holds_the_tls_handshake_of_grpc_clients_only() {
    let authority = CertificateAuthority::new("clients");
    let identity = authority.certify("member");
    let files = TlsFiles::of(&authority, &identity);
    let flags = files.for_clients();
    let mut cluster = restarted_alone(Program::Ringd, &as_args(&flags));
    let address = cluster.members[0].address();
    let client = authority.client(Some(&identity));
    wait::until("it is live", || {
        status_with_tls(&address, &client, "/livez").is_ok_and(|status| status.contains("200"))
    });
    let flag = |name, file| format!("--{name}={}", files.path(file).display());
    let tls = [
        flag("cacert", "ca.crt"),
        flag("cert", "server.crt"),
        flag("key", "server.key"),
    ];
    let status = cluster.run_cli(
        CliProgram::Ringctl,
        &[0],
        &[&as_args(&tls)[..], &["endpoint", "status"]].concat(),
    );
    assert_eq!(status.code, Some(0), "{status:?}");
    block_on(async {
        let mut handshake = std::pin::pin!(Channel::connect_with_tls(&address, &client));
        assert!(timeout(LONGER_THAN_SERVER_TIMEOUTS, &mut handshake).await.is_err());
        cluster.members[1].spawn().expect("it starts");
        handshake.await.expect("a connection").put("key", "value").await;
    });
}

#[test]
fn member_that_waits_for_a_repair_sends_its_clients_elsewhere() {
    block_on(async {
        let cluster = repair::start(&[Program::Ringd; 3], &[]).await;
        let member = &cluster.members[1];
        // No snapshot can be stored.
        std::fs::create_dir(member.page_file().with_file_name(PARTIAL_FILE)).expect("a directory");
        let mut balancer = RawConnection::connect(&member.address()).expect("a connection");
        await_frame(&mut balancer, SETTINGS);
        let channel = member.channel().await;
        let mut watch = channel
            .begin(etcd::WATCH, &etcd::create_watch(Default::default()))
            .await;
        watch.watch_response().await;
        repair::corrupt_value(member).await;

        await_frame(&mut balancer, GOAWAY);
        let crossing = call_frames(1, etcd::PUT, &etcd::put("key", ""));
        balancer.send(&crossing).expect("a write");
        assert_eq!(await_frame(&mut balancer, GOAWAY), [0; 8], "no stream was processed");
        assert_eq!(await_frame(&mut balancer, RST_STREAM), [0, 0, 0, 7], "REFUSED_STREAM");
        let mut next = RawConnection::connect(&member.address()).expect("a connection");
        next.next(Instant::now() + wait::LIMIT)
            .expect_err("it is closed without SETTINGS");
        let ended = watch.next::<pb::WatchResponse>().await.expect_err("the watch ends");
        assert_eq!(ended.code, 14, "{ended:?}");
        assert!(cluster.status(1).await.is_some());
    });
}
