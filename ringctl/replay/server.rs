//! Checks the programs that a replay is given, before it spends its time on the capture.

use super::cluster::{Cluster, Kind, Server, Settings};
use super::limits::REQUEST_BYTES_MIN;
use super::process::Process;
use super::scratch::Scratch;
use ringctl_online::roles::MemberRaftRoles;
use ringd_client::proto::StatusRequest;
use ringd_config::limits::MEMORY_BUDGET_MIN;
use ringd_conversion::limits::ETCD_QUOTA_BYTES_DEFAULT;
use ringd_keys::printable;
use ringd_state_machine::state::version::{MIN_STORAGE_VERSION, MinorVersion};
use std::error::Error;
use std::path::Path;
use std::time::Duration;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Fails unless the program is of this kind.
pub(super) async fn identify(kind: Kind, program: &Path, scratch: &Scratch) -> Result<Server> {
    let mut server = Server {
        kind,
        version: String::new(),
        program: program.to_path_buf(),
    };
    let version = async {
        match kind {
            Kind::Ringd => ringd_version(program, scratch).await,
            Kind::Etcd => etcd_version(&server, scratch).await,
        }
    };
    let version = tokio::time::timeout(TIMEOUT, version).await.unwrap_or(Ok(None));
    let name = kind.name();
    let version = version.map_err(|error| format!("{error}; name the program with --{name}"))?;
    let wanted = if kind == Kind::Etcd { "etcd 3.5 to 3.7" } else { name };
    let other = || format!("{} is not {wanted}; name the program with --{name}", program.display());
    server.version = printable(version.ok_or_else(other)?.as_bytes());
    Ok(server)
}

/// ringd prints etcd's lines, with its own version in place of the commit.
async fn ringd_version(program: &Path, scratch: &Scratch) -> Result<Option<String>> {
    let output = Process::run(program, &["--version".to_string()], scratch.path("version.log")).await?;
    let version = output.lines().find_map(|line| line.strip_prefix("Git SHA: ringd-"));
    Ok(version.map(str::to_string))
}

/// Asks an empty member, because a program that embeds etcd need not have `--version`.
async fn etcd_version(server: &Server, scratch: &Scratch) -> Result<Option<String>> {
    let settings = Settings {
        members: 1,
        is_restored: false,
        memory_budget: MEMORY_BUDGET_MIN,
        quota_bytes: ETCD_QUOTA_BYTES_DEFAULT,
        request_bytes: REQUEST_BYTES_MIN,
    };
    let cluster = Cluster::start(server, &settings, scratch).await?;
    let client = cluster.client(0)?.connect().await?;
    let version = client.call(StatusRequest {}).await?.version;
    let supported = MIN_STORAGE_VERSION..=MinorVersion::ours();
    let is_supported = MinorVersion::parse(&version).is_some_and(|version| supported.contains(&version));
    let is_ringd = MemberRaftRoles::fetch(&client).await.is_some();
    Ok((is_supported && !is_ringd).then_some(version))
}
