//! Looking inside a cluster, a file or a backup: `--from`, `ls` and `ringctl ui`.

mod browser;
mod changes;
mod diff;
mod etcd_history;
mod large_outputs;
mod overview;
mod packed;
mod page;
mod pasting;
mod patterns;
mod readers;
mod sources;
mod space;
mod targets;

use crate::backup::harness::{assert_succeeds, call, output, ringctl};
use ringd_client::proto::{PutRequest, TxnRequest};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use support::cli::ringctl_path;
use support::cluster::{Cluster, CommandOutput};
use support::exited::KillOnDrop;
use support::http;
use support::server::{Program, Server};

struct Ui {
    url: String,
    address: String,
    token: String,
    process: KillOnDrop,
}

impl Ui {
    fn start(mut command: Command) -> Ui {
        let mut process = KillOnDrop(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
        let mut url = String::new();
        BufReader::new(process.0.stdout.take().unwrap())
            .read_line(&mut url)
            .unwrap();
        let parts = Vec::from_iter(url.split('/').map(str::to_string));
        let [_, _, address, token, _] = parts.try_into().expect("an address");
        Ui {
            url: url.trim().to_string(),
            address,
            token,
            process,
        }
    }

    fn api(&self, request: &str) -> Value {
        let response = http::request(&self.address, "GET", &format!("/{}/api/{request}", self.token));
        serde_json::from_str(&response.body).unwrap()
    }
}

/// Unlike a plain [`Server`], this member advertises its own ports, and has its own cluster ID.
fn sole_member(program: Program, flags: &[&str]) -> Server {
    Cluster::start_with(&[program], flags).members.remove(0)
}

/// A shell that runs a printed command in another directory, and answers its questions with `input`.
fn paste(line: &str, input: &str) -> Command {
    let mut shell = Command::new("/bin/bash");
    let script = format!("ringctl() {{ \"$0\" \"$@\" <<<\"$INPUT\"; }}\n{line}");
    shell
        .env_clear()
        .current_dir("/")
        .args(["--norc", "-c", &script])
        .arg(ringctl_path());
    shell.env("INPUT", input);
    shell.envs([("ETCDCTL_COMMAND_TIMEOUT", "60s"), ("ETCDCTL_DIAL_TIMEOUT", "60s")]);
    shell
}

/// The commands that enable authentication. The user `app` may read and write only `/app/`.
const RESTRICTION: [&str; 7] = [
    "user add root:root",
    "user grant-role root root",
    "user add app:hunter2",
    "role add app",
    "role grant-permission app readwrite /app/ --prefix",
    "user grant-role app app",
    "auth enable",
];

fn restrict(server: &Server) {
    for line in RESTRICTION {
        printed(server, line);
    }
}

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
