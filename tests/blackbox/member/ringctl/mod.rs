//! ringctl compared with etcdutl, on files that real servers wrote: the output is the same, restored members return the
//! same data, and invalid input is rejected without side effects.

mod across_versions;
mod bumped;
mod command_line;
mod copied_database;
mod directories;
mod etcd_paths;
mod page_file;
mod progress;
mod refused;
mod restored;

use ringd_proto::etcdserverpb as pb;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::conversion::expect_same;
use support::exited::ProcessOutput;
use support::server::{Program, Server, tool};
use support::{cli::ringctl_path, etcd, incompressible};

const LEASE: i64 = 0x77;

pub fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(ringctl_path());
    command.args(arguments);
    command
}

/// Runs a command that must succeed, and returns its stdout.
fn printed(mut command: Command) -> String {
    let output = command.output().expect("the program starts");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {stderr}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub fn ringctl(arguments: &[&str]) -> String {
    printed(command(arguments))
}

pub fn etcdutl(arguments: &[&str]) -> String {
    let mut command = Command::new(tool("reference/etcdutl"));
    command.args(arguments);
    printed(command)
}

/// Asserts that ringctl fails with this exit code and these messages.
fn refuses(arguments: &[&str], code: i32, expected: &[&str]) {
    ProcessOutput::of(command(arguments)).expect(code, expected);
}

pub fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

fn large_value() -> Vec<u8> {
    incompressible("large", 1_400_000)
}

/// The offset in a page file of the one large value that the function `fill` writes.
fn large_value_offset(page_file: &[u8]) -> usize {
    let value = large_value();
    let offset = page_file.windows(64).position(|window| window == &value[..64]);
    offset.expect("the large value is stored uncompressed")
}

/// Writes a history with everything that a backup can hold except users: leases, deletions, transactions, large values,
/// a compaction. Returns its revision.
fn fill(server: &Server) -> i64 {
    server.with_channel(async |channel| {
        channel.grant_lease(LEASE, 100_000).await;
        for number in 0..300usize {
            let put = pb::PutRequest {
                lease: if number.is_multiple_of(5) { LEASE } else { 0 },
                ..etcd::put(format!("key/{}", number % 70), vec![number as u8; number * 7])
            };
            channel.put_with(&put).await;
        }
        channel.put("large", large_value()).await;
        let two =
            ["key/1", "key/2"].map(|key| etcd::operation(pb::request_op::Request::RequestPut(etcd::put(key, "2"))));
        channel.txn(&etcd::txn_of(two.into())).await;
        channel.delete(&etcd::delete("key/3")).await;
        let compact = etcd::compaction(200, true);
        let compacted: pb::CompactionResponse = channel.call(etcd::COMPACT, &compact).await.expect("a compaction");
        compacted.header.expect("a header").revision
    })
}

/// Saves a backup with `etcdctl snapshot save`.
pub fn save(server: &Server, directory: &Path) -> PathBuf {
    let backup = directory.join(format!("{:?}.backup", server.program()));
    let mut etcdctl = Command::new(tool("reference/etcdctl"));
    etcdctl.arg(format!("--endpoints={}", server.address()));
    printed({
        etcdctl.args(["snapshot", "save", text(&backup)]);
        etcdctl
    });
    backup
}

/// A backup of `program` after `fill`, and its revision.
fn backup(program: Program, directory: &Path) -> (PathBuf, i64) {
    let server = Server::start(program, &["--unsafe-no-fsync"]);
    let revision = fill(&server);
    (save(&server, directory), revision)
}
