//! A replicator process, and the other commands on its two clusters.

pub use crate::backup::harness::*;
use ringd_client::proto::admin::standby_change_request::Action;
use ringd_client::proto::admin::{StandbyChangeRequest, StandbyState, StandbyStatusRequest};
use ringd_client::proto::{HashKvRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest};
use ringd_client::{Client, Reason, Request};
use std::fs::{self, File};
use std::net::TcpStream;
use std::process::{Child, Command, ExitStatus};
use support::TestDirectory;
use support::cluster::CommandOutput;
use support::ports::ReservedPort;
use support::server::{Program, Server};
use support::{block_on, http, wait};

pub const SMALL: [&str; 3] = ["--cores=1", "--memory-budget=128MiB", "--bcrypt-cost=4"];

/// Prepares a single member whose cluster ID follows from `token`.
pub fn prepare(program: Program, token: &str, flags: &[&str]) -> Server {
    let own = if program == Program::Ringd {
        &SMALL[..]
    } else {
        &SMALL[2..]
    };
    let token = format!("--initial-cluster-token={token}");
    Server::prepare(program, &[own, &[token.as_str()], flags].concat())
}

pub fn start(program: Program, token: &str, flags: &[&str]) -> Server {
    let mut server = prepare(program, token, flags);
    server.restart();
    server
}

/// A source and an empty destination.
pub fn pair(program: Program) -> (Server, Server) {
    (start(program, "source", &[]), start(Program::Ringd, "destination", &[]))
}

/// A command with `--endpoints` and `--to`.
pub fn between(source: &str, destination: &str, line: &str) -> Command {
    let mut command = ringctl(&Vec::from_iter(line.split_whitespace()));
    command.args(["--endpoints", source, "--to", destination]);
    command
}

pub fn switchover(source: &Server, destination: &Server, flags: &str) -> CommandOutput {
    let line = format!("switchover {flags}");
    output(&mut between(&source.address(), &destination.address(), &line))
}

/// Runs a command of ringctl on one cluster.
pub fn run(server: &Server, line: &str) -> CommandOutput {
    output(ringctl(&Vec::from_iter(line.split_whitespace())).args(["--endpoints", &server.address()]))
}

pub struct Replicator {
    process: Child,
    scratch: TestDirectory,
    metrics_port: ReservedPort,
}

impl Replicator {
    pub fn between(source: &str, destination: &str, flags: &str) -> Replicator {
        let (scratch, metrics_port) = (TestDirectory::create().unwrap(), ReservedPort::reserve());
        let line = format!("replicate --listen-metrics=127.0.0.1:{} {flags}", metrics_port.number());
        let mut command = between(source, destination, &line);
        let log = File::create(scratch.path().join("log")).unwrap();
        let process = command.env("TMPDIR", scratch.path()).stderr(log).spawn().unwrap();
        Replicator {
            process,
            scratch,
            metrics_port,
        }
    }

    pub fn start(source: &Server, destination: &Server, flags: &str) -> Replicator {
        Replicator::between(&source.address(), &destination.address(), flags)
    }

    /// Starts a replicator, and waits until it has caught up.
    pub fn synced(source: &Server, destination: &Server, flags: &str) -> Replicator {
        let mut replicator = Replicator::start(source, destination, flags);
        replicator.wait_for_present();
        replicator
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.scratch.path().join("log")).unwrap_or_default()
    }

    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.try_wait().unwrap()
    }

    #[track_caller]
    pub fn assert_exits(mut self, code: i32, text: &str) {
        let status = wait::until("the replicator's exit", || self.exit_status());
        assert!(status.code() == Some(code) && self.log().contains(text), "{status}");
    }

    pub fn metrics_address(&self) -> String {
        format!("127.0.0.1:{}", self.metrics_port.number())
    }

    pub fn metric(&mut self, name: &str) -> f64 {
        let address = self.metrics_address();
        wait::until("the metrics port", || {
            assert_eq!(self.exit_status(), None);
            TcpStream::connect(&address).ok()
        });
        let body = http::request(&address, "GET", "/metrics").body;
        let prefix = format!("ringd_replicate_{name} ");
        let value = body.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok());
        value.expect(name)
    }

    /// Waits until the destination has the source's present revision.
    pub fn wait_for_present(&mut self) {
        let since = std::time::Instant::now();
        wait::until("the present", || {
            let elapsed = since.elapsed().as_secs_f64();
            self.metric("lag_seconds") < elapsed && self.metric("queued_bytes") == 0.0
        });
    }
}

impl Drop for Replicator {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            eprintln!("the log of the replicator:\n{}", self.log());
        }
    }
}

pub fn try_call<R: Request>(server: &Server, request: R) -> Result<R::Response, Option<Reason>> {
    let client = async { Client::builder([server.address()]).timeout(TIMEOUT).connect_lazy() };
    block_on(async { client.await?.call(request).await }).map_err(|error| error.reason())
}

/// Why a put of `key` is refused; `None` if it is accepted.
pub fn refusal(server: &Server, key: &str) -> Option<Reason> {
    let result = try_call(server, PutRequest::new(key, "probe"));
    result.err().map(|reason| reason.expect("a known error"))
}

pub fn state(server: &Server) -> StandbyState {
    call(server, StandbyStatusRequest {}).state.unwrap()
}

pub fn cluster_id(server: &Server) -> u64 {
    call(server, ringd_client::proto::StatusRequest {})
        .header
        .unwrap()
        .cluster_id
}

pub fn revision(server: &Server) -> i64 {
    call(server, RangeRequest::key("any")).revision()
}

/// Makes one step of a switchover by hand.
pub fn change(server: &Server, action: Action, other: &Server) {
    let request = StandbyChangeRequest {
        action: action.into(),
        epoch: state(server).epoch,
        cluster_id: cluster_id(other),
        ..Default::default()
    };
    call(server, request);
}

/// The ID, the TTL and the number of keys of each lease.
pub fn leases(server: &Server) -> Vec<(i64, i64, usize)> {
    let listed = call(server, LeaseLeasesRequest {}).leases;
    let look_up = |id| call(server, LeaseTimeToLiveRequest { id, keys: true });
    let found = listed.iter().map(|lease| look_up(lease.id));
    let mut leases = Vec::from_iter(found.map(|lease| (lease.id, lease.granted_ttl, lease.keys.len())));
    leases.sort_unstable();
    leases
}

/// Waits until two clusters have the same revision, compact revision, HashKV and leases, and compares their keys.
#[track_caller]
pub fn assert_converges(source: &Server, destination: &Server) {
    let summary = |server: &Server| {
        let hash = call(server, HashKvRequest { revision: 0 });
        (
            hash.header.unwrap().revision,
            hash.compact_revision.max(0),
            hash.hash,
            leases(server),
        )
    };
    wait::until("equal clusters", || summary(source) == summary(destination));
    assert!(listing(source, 0) == listing(destination, 0), "the keys differ");
}
