//! Shared by the tests of `snapshot restore --bump-revision`.

use super::cli::{CliProgram, ringctl_path};
use super::exited::ProcessOutput;
use super::grpc::Channel;
use super::server::{Program, Server, tool};
use super::{block_on, etcd};
use ringd::proto::etcdserverpb as pb;
use std::path::Path;
use std::process::Command;

/// The bump that etcd's manual advises for Kubernetes.
pub const BUMP: [&str; 2] = ["--bump-revision=1000000000", "--mark-compacted"];

/// Restores `file` with the tool that belongs to the server's program. `cluster` is the `--initial-cluster`; `None`
/// for a single-node server.
pub fn restore(server: &Server, file: &Path, cluster: Option<&str>, flags: &[&str]) {
    let mut command = match server.program() {
        Program::Ringd => Command::new(ringctl_path()),
        _ => Command::new(tool("reference/etcdutl")),
    };
    let own_url = cluster.map_or("http://127.0.0.1:2380".to_string(), |_| server.peer_url());
    command.args(["snapshot", "restore"]).arg(file).args(flags);
    command.arg("--data-dir").arg(server.data_directory());
    command.args(["--name", server.name(), "--initial-advertise-peer-urls", &own_url]);
    command.args(["--initial-cluster", cluster.unwrap_or("default=http://127.0.0.1:2380")]);
    ProcessOutput::of(command).expect(0, &[]);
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

/// Makes a call that must succeed.
pub fn call<R: prost::Message + Default>(server: &Server, method: &str, request: &impl prost::Message) -> R {
    block_on(async {
        let channel = Channel::connect(&server.address()).await.expect("a connection");
        channel.call(method, request).await.expect(method)
    })
}

/// Puts a key, and returns the revision.
pub fn put(server: &Server, key: &str, value: impl AsRef<[u8]>) -> i64 {
    let response: pb::PutResponse = call(server, etcd::PUT, &etcd::put(key, value));
    response.header.expect("a header").revision
}

/// Compacts, and waits until the server has removed the records.
pub fn compact(server: &Server, revision: i64) {
    let physical = true;
    call::<()>(server, etcd::COMPACT, &pb::CompactionRequest { revision, physical });
}

/// The hash at `revision`, the compact revision that is reported with it, and the server's revision.
pub fn hash(server: &Server, revision: i64) -> (u32, i64, i64) {
    let hash: pb::HashKvResponse = call(server, etcd::HASH_KV, &pb::HashKvRequest { revision });
    (
        hash.hash,
        hash.compact_revision,
        hash.header.expect("a header").revision,
    )
}
