//! The running member that owns the directory. It is asked only for its status, its metrics and snapshots.

use super::directory::MemberDirectory;
use super::spool::{Spool, UnnamedFile};
use ringctl_online::connect::Connector;
use ringctl_online::go;
use ringctl_online::http::Origin;
use ringctl_online::metrics::Scrape;
use ringctl_online::roles::MemberRaftRoles;
use ringctl_output::progress::Progress;
use ringd_client::proto::{StatusRequest, StatusResponse};
use ringd_client::{Client, Reason};
use ringd_state_machine::state::version::{MIN_STORAGE_VERSION, MinorVersion};
use ringd_storage::wal::Metadata;
use std::error::Error;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

pub(crate) struct Member {
    connector: Connector,
    pub endpoint: String,
    owner: Metadata,
    /// Where to look for the member's metrics, besides its endpoint.
    metrics_urls: Vec<String>,
}

/// What etcd uses at the start of the trial.
#[derive(Default)]
pub(crate) struct Usage {
    pub file_bytes: u64,
    pub bytes_in_use: Option<u64>,
    pub resident_bytes: Option<u64>,
    /// The member's `--quota-backend-bytes`.
    pub quota: Option<i64>,
}

impl Member {
    /// Finds the directory's owner among the endpoints, and checks that it suits a trial. Another member's snapshots
    /// may lie outside this WAL, and would show that member's results.
    pub(super) async fn find(
        connector: &Connector,
        directory: &MemberDirectory,
        metrics_urls: &[String],
    ) -> Result<(Member, StatusResponse)> {
        let mut problems = String::new();
        for endpoint in &connector.endpoints {
            let member = Member {
                connector: connector.to(endpoint),
                endpoint: endpoint.clone(),
                owner: directory.owner,
                metrics_urls: metrics_urls.to_vec(),
            };
            match member.connect().await {
                Ok((client, status)) => {
                    let is_ringd = MemberRaftRoles::fetch(&client).await.is_some();
                    check(&status, is_ringd).map_err(|problem| format!("{endpoint} {problem}"))?;
                    return Ok((member, status));
                }
                Err(problem) => problems += &format!("\n  {problem}"),
            }
        }
        let (id, wal) = (directory.owner.node_id, directory.wal.display());
        Err(format!("failed to reach member {id:x}, which owns {wal}:{problems}").into())
    }

    pub(super) async fn connect(&self) -> Result<(Client, StatusResponse)> {
        let endpoint = &self.endpoint;
        let client = self.connector.connect_lazily();
        let client = client.map_err(|failure| format!("{endpoint}: {}", failure.message))?;
        let client = client.with_timeout(self.connector.globals.command_timeout);
        let status = client
            .call(StatusRequest {})
            .await
            .map_err(|error| self.explain(&error))?;
        let header = status.header.unwrap_or_default();
        let (id, cluster) = (header.member_id, header.cluster_id);
        if (id, cluster) != (self.owner.node_id, self.owner.cluster_id) {
            let remedy = "pass the owner's own client URL with --endpoints";
            return Err(format!("{endpoint} is member {id:x} of cluster {cluster:x}; {remedy}").into());
        }
        Ok((client, status))
    }

    /// `None` if none of the URLs serves this member's metrics.
    pub(super) async fn scrape(&self) -> Option<Scrape> {
        for url in self.metrics_urls.iter().chain([&self.endpoint]) {
            let origin = Origin::of(url, &self.connector);
            let fetch = async { Scrape::fetch(&origin, origin.connect(&self.connector).await?).await };
            if let Ok(Ok(scrape)) = tokio::time::timeout(self.connector.globals.command_timeout, fetch).await
                && scrape.member_id() == Some(self.owner.node_id)
            {
                return Some(scrape);
            }
        }
        None
    }

    pub(super) async fn usage(&self, scrape: Option<&Scrape>) -> Result<Usage> {
        let (_, status) = self.connect().await?;
        let gauge = |name| scrape?.value(name);
        Ok(Usage {
            file_bytes: status.db_size.max(0) as u64,
            bytes_in_use: u64::try_from(status.db_size_in_use).ok(),
            resident_bytes: gauge("process_resident_memory_bytes").map(|bytes| bytes as u64),
            quota: gauge("etcd_server_quota_backend_bytes").map(|bytes| bytes as i64),
        })
    }

    pub(super) async fn save_snapshot(&self, client: &Client, spool: &Spool) -> Result<UnnamedFile> {
        let failed = |error| format!("failed to save a snapshot of {}", self.explain(&error));
        let mut chunks = client.maintenance().snapshot().await.map_err(failed)?;
        let first = chunks.next().await.transpose().map_err(failed)?.unwrap_or_default();
        // The page file will need as much again.
        spool.require(first.remaining_bytes.saturating_mul(2))?;
        let mut progress = Progress::of("saving", first.remaining_bytes);
        let mut file = spool.create()?;
        file.append(&first.blob)?;
        while let Some(chunk) = chunks.next().await.transpose().map_err(failed)? {
            file.append(&chunk.blob)?;
            progress.set_position(file.length);
        }
        Ok(file)
    }

    fn explain(&self, error: &ringd_client::Error) -> String {
        let remedy = match error.reason() {
            Some(Reason::PermissionDenied | Reason::UserEmpty) => "; snapshots need a --user with the role root",
            Some(Reason::NotSupportedForLearner) => "; run the trial beside a voter",
            None if matches!(error, ringd_client::Error::Unavailable(_)) => {
                if matches!(self.connector.tls.load(), Ok(None)) {
                    "; check --endpoints and that the member is ready; for TLS, pass --cacert, --cert and --key"
                } else {
                    "; check --endpoints, the TLS flags and that the member is ready"
                }
            }
            _ => "",
        };
        let cause = error
            .status()
            .map_or(error.to_string(), |status| status.message().to_string());
        format!("{}: {cause}{remedy}", self.endpoint)
    }
}

/// Why a member does not suit a trial.
fn check(status: &StatusResponse, is_ringd: bool) -> std::result::Result<(), String> {
    if is_ringd {
        return Err("runs ringd; the trial compares ringd with an etcd member".to_string());
    }
    let supported = MIN_STORAGE_VERSION..=MinorVersion::ours();
    if !MinorVersion::parse(&status.version).is_some_and(|version| supported.contains(&version)) {
        return Err(format!(
            "runs etcd {}; the trial needs 3.5 to 3.7",
            go::quote(&status.version)
        ));
    }
    if status.leader == 0 {
        return Err("has no leader, so it applies nothing; `ringctl status` shows the members".to_string());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_versions_that_ringd_imports_are_tried() {
        let check = |version: &str| {
            let (version, leader) = (version.to_string(), 1);
            check(
                &StatusResponse {
                    version,
                    leader,
                    ..Default::default()
                },
                false,
            )
        };
        for version in ["3.5.0", "3.6.14", "3.7.0-rc.1"] {
            assert_eq!(check(version), Ok(()));
        }
        for version in ["3.4.23", "3.8.0-alpha.0", ""] {
            assert!(check(version).unwrap_err().contains("needs 3.5 to 3.7"), "{version}");
        }
    }
}
