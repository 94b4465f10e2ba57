//! Looking inside a cluster, a file or a backup: `--from`, `ls` and `ringctl ui`.

mod browser;
mod page;
mod sources;

use crate::backup::harness::{assert_succeeds, call, output, ringctl};
use ringd_client::proto::{PutRequest, TxnRequest};
use std::path::Path;
use std::process::Command;
use support::cluster::CommandOutput;
use support::server::Server;

/// ringctl for `server`, with a command line that is split at spaces.
fn command(server: &Server, line: &str) -> Command {
    let mut command = ringctl(&Vec::from_iter(line.split(' ')));
    command.env("ETCDCTL_ENDPOINTS", server.address());
    command
        .env("ETCDCTL_COMMAND_TIMEOUT", "60s")
        .env("ETCDCTL_DIAL_TIMEOUT", "60s");
    command
}

fn run(server: &Server, line: &str) -> CommandOutput {
    output(&mut command(server, line))
}

#[track_caller]
fn printed(server: &Server, line: &str) -> String {
    assert_succeeds(run(server, line)).out
}

/// Returns the path of the snapshot.
fn save(server: &Server, directory: &Path) -> String {
    let path = directory.join("snapshot.db").display().to_string();
    printed(server, &format!("snapshot save {path}"));
    path
}

fn put_all(server: &Server, pairs: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) {
    for batch in Vec::from_iter(pairs).chunks(128) {
        let puts = batch.iter().map(|(key, value)| PutRequest::new(key, value));
        call(server, puts.fold(TxnRequest::new(), TxnRequest::then));
    }
}
