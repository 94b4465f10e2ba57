//! `ringd-client` against ringd and etcd 3.5.1, 3.6 and 3.7.

mod administration;
mod authentication;
mod balancing;
mod concurrency;
mod faults;
mod interruptions;
mod keys;
mod manual;
mod relay;
mod stm;
mod tls;
mod watches;

use ringd_client::proto::{Event, KeyValue};
use ringd_client::{Client, ClientBuilder, Reason, Watcher};
use std::{fmt::Debug, time::Duration};
use support::block_on;
use support::cluster::CLUSTER_TIMEOUT;
use support::server::{Program, Server};

const PROGRAMS: [Program; 4] = [Program::Ringd, Program::Reference, Program::Etcd36, Program::Etcd351];

/// A builder whose timeouts suit a loaded machine.
fn builder(endpoints: impl IntoIterator<Item = impl Into<String>>) -> ClientBuilder {
    Client::builder(endpoints)
        .dial_timeout(CLUSTER_TIMEOUT)
        .timeout(CLUSTER_TIMEOUT)
}

async fn connect(server: &Server) -> Client {
    builder([server.address()]).connect().await.expect("a client")
}

fn start(program: Program, flags: &[&str]) -> Server {
    let small: &[&str] = if program == Program::Ringd {
        &["--cores=1", "--memory-budget=128MiB"]
    } else {
        &[]
    };
    Server::start(program, &[small, flags].concat())
}

/// Runs a scenario against a new single-node server of each program.
fn on_every_program(flags: &[&str], scenario: impl AsyncFn(&Client, &mut Server)) {
    for program in PROGRAMS {
        let mut server = start(program, flags);
        block_on(async { scenario(&connect(&server).await, &mut server).await });
    }
}

async fn in_time<T>(subject: &str, future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(CLUSTER_TIMEOUT, future).await;
    result.unwrap_or_else(|_| panic!("timed out waiting for {subject}"))
}

async fn next_events(watcher: &mut Watcher) -> Vec<Event> {
    in_time("a watch response", watcher.next())
        .await
        .unwrap()
        .unwrap()
        .events
}

fn keys<'a>(pairs: impl IntoIterator<Item = &'a KeyValue>) -> Vec<String> {
    pairs
        .into_iter()
        .map(|pair| pair.key.escape_ascii().to_string())
        .collect()
}

fn event_keys(events: &[Event]) -> Vec<String> {
    keys(events.iter().flat_map(|event| &event.kv))
}

#[track_caller]
fn reason<T: Debug>(result: ringd_client::Result<T>) -> Reason {
    let error = result.unwrap_err();
    let Some(reason) = error.reason() else {
        panic!("{error:?} has no reason")
    };
    reason
}
