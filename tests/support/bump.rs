//! Shared by the tests of `snapshot restore --bump-revision`.

use super::cli::{CliProgram, ringctl_path};
use super::exited::ProcessOutput;
use super::server::{Program, Server, tool};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// The bump that etcd's manual advises for Kubernetes.
pub const BUMP: [&str; 2] = ["--bump-revision=1000000000", "--mark-compacted"];
/// An amount that exceeds the revision that the time gives, so that it is added exactly.
pub const LARGE_BUMP: i64 = 90_000_000_000_000;
/// The revisions that the time gives: above those of any test's writes, and at most 14 digits long.
pub const RAISED_REVISIONS: std::ops::Range<i64> = 1_000_000_000_000..100_000_000_000_000;

/// Restores `file` as etcdutl does, with the tool that belongs to the server's program. `cluster` is the
/// `--initial-cluster`; `None` for a single-node server.
pub fn restore(server: &Server, file: &Path, cluster: Option<&str>, flags: &[&str]) {
    let mut command = restore_command(server, file, cluster, flags);
    command.arg0("etcdutl");
    ProcessOutput::of(command).expect(0, &[]);
}

/// Like [`restore`], but with the tool's own default for the revision.
pub fn restore_with_only(server: &Server, file: &Path, cluster: Option<&str>, flags: &[&str]) {
    ProcessOutput::of(restore_command(server, file, cluster, flags)).expect(0, &[]);
}

fn restore_command(server: &Server, file: &Path, cluster: Option<&str>, flags: &[&str]) -> Command {
    let mut command = match server.program() {
        Program::Ringd => Command::new(ringctl_path()),
        _ => Command::new(tool("reference/etcdutl")),
    };
    let own_url = cluster.map_or("http://127.0.0.1:2380".to_string(), |_| server.peer_url());
    command.args(["snapshot", "restore"]).arg(file).args(flags);
    command.arg("--data-dir").arg(server.data_directory());
    command.args(["--name", server.name(), "--initial-advertise-peer-urls", &own_url]);
    command.args(["--initial-cluster", cluster.unwrap_or("default=http://127.0.0.1:2380")]);
    command
}

/// Saves a backup of the server to `file`.
pub fn save(server: &Server, file: &Path) {
    let mut command = CliProgram::Etcdctl.command();
    command.args([
        "--endpoints",
        &server.address(),
        "--dial-timeout=60s",
        "snapshot",
        "save",
    ]);
    command.arg(file);
    ProcessOutput::of(command).expect(0, &[]);
}

/// Starts a new server from a backup, without a bump. `flags` are those of the restore.
pub fn restored(program: Program, file: &Path, flags: &[&str]) -> Server {
    let mut server = Server::prepare(program, &[]);
    restore(&server, file, None, flags);
    server.restart();
    server
}
