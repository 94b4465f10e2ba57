//! `ringd gateway start`.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use support::confined::in_network_namespace;
use support::exited::ProcessOutput;
use support::ports::ReservedPort;
use support::server::{Program, Server, bound_to_this_thread};
use support::wait;

/// Starts a gateway that listens on `host`. `PORT` in a flag stands for its port.
fn start(host: &str, flags: &[&str]) -> Server {
    let mut gateway = Server::prepare(Program::Ringd, &[]);
    let address = gateway.address();
    let (_, port) = address.rsplit_once(':').expect("a port");
    let mut command = bound_to_this_thread(Program::Ringd.path());
    command
        .arg("gateway")
        .args(flags.iter().map(|flag| flag.replace("PORT", port)));
    command.args(["start", "--listen-addr", &format!("{host}:{port}")]);
    gateway.spawn_command(command).expect("a process");
    wait::until("the gateway", || {
        assert!(gateway.is_running(), "{}", gateway.log());
        gateway.log().contains("ready to proxy client requests")
    });
    gateway
}

#[test]
fn gateway_spreads_connections_and_avoids_stopped_members() {
    let mut members = [(); 2].map(|()| Server::start(Program::Ringd, &["--unsafe-no-fsync"]));
    let endpoints = format!("--endpoints={},http://{}", members[0].address(), members[1].address());
    let mut gateway = start("127.0.0.1", &[&endpoints]);
    // The members are separate clusters, so the revisions show where each connection went.
    let put_twice = || [(); 2].map(|()| gateway.put("key", vec![7; 300_000]));
    assert_eq!(put_twice(), [2, 2]);
    members[0].stop();
    assert_eq!(put_twice(), [3, 4]);
    members[0].restart();
    assert_eq!(put_twice(), [5, 6], "the retry delay has not passed");
    members[1].stop();
    assert_eq!(put_twice(), [3, 4]);
    assert!(gateway.stop().success());
}

#[test]
fn gateway_refuses_wrong_flags_and_a_loop() {
    let port = ReservedPort::reserve();
    let own = format!("127.0.0.1:{}", port.number());
    for (flag, code, text) in [
        (&format!("--endpoints={own}")[..], 1, "own address"),
        ("--endpoints=", 2, "no endpoints"),
        ("--endpoints=localhost", 2, "host:port"),
        ("--retry-delay", 2, "needs an argument"),
        ("--name=a", 2, "--name: unknown flag"),
        ("--help", 0, "--discovery-srv"),
    ] {
        let mut command = Command::new(Program::Ringd.path());
        command.args(["gateway", "start", "--listen-addr", &own, flag]);
        ProcessOutput::of(command).expect(code, &[text]);
    }
}

#[test]
fn gateway_under_nonlocal_bind_skips_only_its_own_address() {
    in_network_namespace(|| {
        std::fs::write("/proc/sys/net/ipv4/ip_nonlocal_bind", "1").expect("a setting of this namespace");
        let gateway = start("0.0.0.0", &["--endpoints=192.0.2.1:PORT"]);
        assert!(!gateway.log().contains("skipping"), "{}", gateway.log());
        let gateway = start("0.0.0.0", &["--endpoints=127.0.0.2:PORT,192.0.2.1:PORT"]);
        let log = gateway.log();
        let skipped = Vec::from_iter(log.lines().filter(|line| line.contains("skipping")));
        assert!(skipped.len() == 1 && skipped[0].contains("127.0.0.2"), "{log}");
    });
}

/// A client that had to try an endpoint whose machine is down would wait for the timeout of the dial.
#[test]
fn gateway_retries_a_failed_endpoint_without_a_client() {
    let mut member = Server::prepare(Program::Ringd, &["--unsafe-no-fsync"]);
    let endpoints = format!("--endpoints={}", member.address());
    let gateway = start("127.0.0.1", &[&endpoints, "--retry-delay=100ms"]);
    drop(TcpStream::connect(gateway.address()).expect("a connection"));
    wait::until("the failure", || gateway.log().contains("deactivated endpoint"));
    member.restart();
    wait::until("the return", || {
        gateway.log().replace("deactivated", "").contains("activated")
    });
}

#[test]
fn gateway_avoids_an_endpoint_that_closes_connections_without_a_response() {
    let member = Server::start(Program::Ringd, &["--unsafe-no-fsync"]);
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = silent.local_addr().expect("an address");
    std::thread::spawn(move || {
        silent
            .incoming()
            .flatten()
            .for_each(|mut client| drop(client.read(&mut [0; 1024])))
    });
    let gateway = start("127.0.0.1", &[&format!("--endpoints={},{address}", member.address())]);
    let is_served = || {
        let mut client = TcpStream::connect(gateway.address()).expect("a connection");
        client.write_all(b"GET /livez HTTP/1.0\r\n\r\n").expect("a request");
        client.read_exact(&mut [0]).is_ok()
    };
    assert_ne!(is_served(), is_served());
    wait::until("the failure", || gateway.log().contains("deactivated endpoint"));
    assert!((0..4).all(|_| is_served()));
}
