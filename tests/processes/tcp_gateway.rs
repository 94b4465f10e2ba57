//! `ringd gateway start`.

use std::process::Command;
use support::exited::ProcessOutput;
use support::ports::ReservedPort;
use support::server::{Program, Server, bound_to_this_thread};
use support::wait;

#[test]
fn gateway_spreads_connections_and_avoids_stopped_members() {
    let mut members = [(); 2].map(|()| Server::start(Program::Ringd, &["--unsafe-no-fsync"]));
    let mut gateway = Server::prepare(Program::Ringd, &[]);
    let endpoints = format!("--endpoints={},http://{}", members[0].address(), members[1].address());
    let mut command = bound_to_this_thread(Program::Ringd.path());
    command.args(["gateway", &endpoints, "start", "--listen-addr", &gateway.address()]);
    gateway.spawn_command(command).expect("a process");
    wait::until("the gateway", || {
        gateway.log().contains("ready to proxy client requests")
    });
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
