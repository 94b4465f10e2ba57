//! Bursts that exceed a bound on concurrency wait for their turn, and those that are given up cost no work.

use futures::future::join_all;
use ringd_proto::etcdserverpb as pb;
use std::io::{Read, Write};
use std::net::TcpStream;
use support::etcd;
use support::server::{Program, Server};
use support::users::{self, AuthTokenClient};

#[test]
fn canceled_logins_are_not_hashed() {
    let server = Server::start(Program::Ringd, &["--cores=1", "--bcrypt-cost=6"]);
    server.with_channel(async |channel| {
        let root = users::enable(&channel).await;
        let wrong = pb::AuthenticateRequest {
            name: "root".into(),
            password: "wrong".into(),
        };
        let mut logins = join_all((0..1000).map(|_| channel.begin(etcd::AUTHENTICATE, &wrong))).await;
        // The logins have arrived once a later call is answered.
        root.ok(&channel, etcd::STATUS, &()).await;
        logins.iter_mut().for_each(|login| login.cancel());
        root.ok(&channel, etcd::STATUS, &()).await;
        let hashed = || server.log().matches("invalid authentication was requested").count();
        let before = hashed();
        AuthTokenClient::login(&channel, "root", "root").await.expect("a token");
        assert!(hashed() - before < 50, "{} of them were hashed", hashed() - before);
    });
}

/// The acceptor takes them from the kernel's queue faster than the serve core takes them from its own.
#[test]
fn connections_that_arrive_at_once_are_all_served() {
    support::confined::raise_descriptor_limit();
    let backlog = std::fs::read_to_string("/proc/sys/net/core/somaxconn").expect("the kernel's limit");
    if backlog.trim().parse::<u32>().expect("a number") < 4096 {
        return support::skipped("net.core.somaxconn of 4096");
    }
    let server = Server::start(Program::Ringd, &["--cores=1"]);
    for _ in 0..3 {
        server.signal("STOP");
        let sockets = Vec::from_iter((0..4000).map(|_| {
            let mut socket = TcpStream::connect(server.address()).expect("a connection");
            socket
                .write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
                .expect("a request");
            socket
        }));
        server.signal("CONT");
        for mut socket in sockets {
            let mut status = [0; 12];
            socket.read_exact(&mut status).expect("a response");
            assert_eq!(&status, b"HTTP/1.1 200");
        }
    }
}
