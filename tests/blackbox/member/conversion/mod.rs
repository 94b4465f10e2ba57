//! Import and export of a single member's data directory, with the real etcd binaries on the other side.

mod dry_run;
mod kills;
mod lost_database;
mod membership_histories;
mod power_cuts;
mod refused;
mod restored;
mod round_trips;

use crate::ringctl::{save, text};
use std::path::PathBuf;
use std::process::Command;
use support::conversion::{LAZY_COMMITS, switch_to_ringd};
use support::etcd;
use support::exited::ProcessOutput;
use support::server::{Program, Server, tool};

const FIRST_SEGMENT: &str = "0000000000000000-0000000000000000.wal";

/// Puts the keys `/0`, `/1`, ... of this range, with values of this length.
fn put_keys(server: &Server, numbers: std::ops::Range<usize>, value_bytes: usize) {
    server.with_channel(async |channel| {
        for number in numbers {
            channel.put(format!("/{number}"), vec![b'v'; value_bytes]).await;
        }
    });
}

fn count_keys(server: &Server) -> usize {
    server.with_channel(async |channel| {
        let found = channel.range(&etcd::count_prefix("/")).await;
        found.count as usize
    })
}

/// A new etcd cannot start with delayed backend commits: it needs a commit to determine its storage version.
fn restart_with_lazy_commits(server: &mut Server, flags: &[&str]) {
    server.stop();
    server.set_arguments(&[flags, &LAZY_COMMITS].concat());
    server.restart();
}

/// A killed etcd with 20 keys, of which the last ten are only in the WAL.
fn killed_etcd(program: Program, flags: &[&str]) -> Server {
    let mut server = Server::start(program, flags);
    put_keys(&server, 0..10, 100_000);
    restart_with_lazy_commits(&mut server, flags);
    put_keys(&server, 10..20, 100);
    server.kill();
    server.set_arguments(flags);
    server
}

/// An unstarted ringd on the directory into which `etcdutl` has restored a backup of `program` with 20 keys.
fn restored_by_etcdutl(program: Program, etcdutl: &str) -> Server {
    let (source, directory) = (
        Server::start(program, &[]),
        support::TestDirectory::create().expect("a directory"),
    );
    put_keys(&source, 0..20, 100);
    let mut server = Server::prepare(Program::Ringd, &[]);
    let (name, url) = ("restored".to_string(), server.peer_url());
    let members = format!("{name}={url}");
    let mut restore = Command::new(tool(etcdutl));
    restore.args(["snapshot", "restore", text(&save(&source, directory.path()))]);
    restore.args(["--name", &name, "--initial-cluster", &members]);
    restore.args(["--initial-advertise-peer-urls", &url]);
    restore.arg("--data-dir").arg(server.data_directory());
    ProcessOutput::of(restore).expect(0, &[]);
    server.set_initial_cluster(name, members, false);
    server
}

/// Starts `program` on a stopped server's directory.
fn restart_as(server: &mut Server, program: Program) {
    match program {
        Program::Ringd => switch_to_ringd(server),
        _ => server.set_program(program),
    }
    server.restart();
}

fn member_path(server: &Server, path: &str) -> PathBuf {
    server.data_directory().join("member").join(path)
}
