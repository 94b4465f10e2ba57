//! The commands that address each member separately: `endpoint` and `defrag`.

use ringctl_online::connect::Connector;
use ringctl_online::failure::{Failure, Result, describe, exit};
use ringctl_online::invocation::Invocation;
use ringctl_online::print::{EndpointHash, EndpointHealth, EndpointStatus, Printer};
use ringctl_online::program::Program;
use ringctl_online::roles::MemberRaftRoles;
use ringctl_online::{go, terminal};
use ringctl_output::progress::Activity;
use ringctl_output::stderr_line;
use ringd_client::proto::{
    AlarmRequest, AlarmType, DefragmentRequest, HashKvRequest, MemberListRequest, RangeRequest, StatusRequest,
};
use ringd_client::{Client, Error, Reason};
use std::time::Instant;

#[derive(clap::Args)]
pub(crate) struct Endpoint {
    /// Use the client URLs of all members instead of the given endpoints
    #[arg(long, global = true)]
    cluster: bool,
    #[command(subcommand)]
    report: EndpointCommand,
}

#[derive(clap::Subcommand)]
enum EndpointCommand {
    /// Checks that each endpoint serves a linearizable read and that no alarm is active
    Health,
    /// Prints each endpoint's ID, versions, sizes, role, and raft term and indexes
    ///
    /// If any cluster feature is on, ringctl adds their names; in the simple format, on stderr.
    Status,
    /// Prints the hash of each endpoint's key history
    Hashkv {
        /// Hash up to this revision instead of the latest
        #[arg(long, default_value = "0")]
        rev: i64,
    },
}

#[derive(clap::Args)]
pub(crate) struct Defrag {
    /// Use the client URLs of all members instead of the given endpoints
    #[arg(long)]
    cluster: bool,
}

impl Endpoint {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let (connector, printer) = invocation.connector()?;
        let endpoints = select_endpoints(&connector, self.cluster).await?;
        match self.report {
            EndpointCommand::Health => health(&connector, printer, endpoints).await,
            EndpointCommand::Status => status(&connector, printer, endpoints, invocation.program).await,
            EndpointCommand::Hashkv { rev } => hash(&connector, printer, endpoints, rev).await,
        }
    }
}

impl Defrag {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let (connector, _) = invocation.connector()?;
        let mut result = Ok(());
        for endpoint in select_endpoints(&connector, self.cluster).await? {
            let client = connector.to(&endpoint).connect().await?;
            let started = Instant::now();
            let is_ringctl = invocation.program == Program::Ringctl;
            let progress = is_ringctl.then(|| Activity::timed(&format!("defragmenting {}", endpoint.escape_debug())));
            let response = client.call(DefragmentRequest {}).await;
            drop(progress);
            let took = go::format_duration(started.elapsed());
            match response.map_err(describe) {
                Ok(_) => terminal::write_line(format!("Finished defragmenting etcd member[{endpoint}]. took {took}"))?,
                Err(error) => {
                    stderr_line!("Failed to defragment etcd member[{endpoint}]. took {took}. ({error})");
                    result = Err(Failure::silent(exit::ERROR));
                }
            }
        }
        result
    }
}

/// The given endpoints, or with `--cluster` the client URLs of all members.
pub(super) async fn select_endpoints(connector: &Connector, is_cluster: bool) -> Result<Vec<String>> {
    if !is_cluster {
        return Ok(connector.endpoints.clone());
    }
    let client = connector
        .connect()
        .await
        .map_err(|failure| failure.with_code(exit::ERROR))?;
    let list = client
        .call(MemberListRequest { linearizable: true })
        .await
        .map_err(|error| {
            let cause = describe(error);
            Failure::error(format!(
                "failed to fetch endpoints from etcd cluster member list: {cause}"
            ))
        })?;
    Ok(list
        .members
        .iter()
        .flat_map(|member| connector.usable_urls(&member.client_ur_ls))
        .collect())
}

async fn health(connector: &Connector, printer: Printer, endpoints: Vec<String>) -> Result {
    // Load the TLS files first, so that an unreadable one fails the command instead of each endpoint's check.
    connector.tls.load()?;
    let spawn = |endpoint: String| tokio::spawn(check_health(connector.to(&endpoint), endpoint));
    let checks: Vec<_> = endpoints.into_iter().map(spawn).collect();
    let mut results = Vec::new();
    for check in checks {
        results.push(check.await.map_err(|error| Failure::error(error.to_string()))?);
    }
    printer.print(&results)?;
    match results.iter().all(|health| health.error.is_empty()) {
        true => Ok(()),
        false => Err(Failure::error("unhealthy cluster")),
    }
}

async fn check_health(connector: Connector, endpoint: String) -> EndpointHealth {
    let (took, error) = match connector.connect().await {
        Err(failure) => {
            connector.explain(&failure).await;
            (String::new(), failure.message)
        }
        Ok(client) => {
            let started = Instant::now();
            let read = client.call(RangeRequest::key("health")).await;
            let took = go::format_duration(started.elapsed());
            match read {
                // Permission denied counts as healthy: a member checks permissions only after ReadIndex succeeds.
                Err(error) if error.reason() != Some(Reason::PermissionDenied) => {
                    (took, explain(&connector, error).await)
                }
                _ => (took, describe_alarms(&client).await),
            }
        }
    };
    EndpointHealth { endpoint, took, error }
}

/// Returns etcdctl's text for the error of one endpoint, and logs its cause.
async fn explain(connector: &Connector, error: Error) -> String {
    let failure = Failure::from(error);
    connector.explain(&failure).await;
    failure.message
}

/// Describes the active alarms. Returns an empty text if there are none.
async fn describe_alarms(client: &Client) -> String {
    let alarms = match client.call(AlarmRequest::default()).await {
        Ok(response) if response.alarms.is_empty() => return String::new(),
        Ok(response) => response.alarms,
        Err(_) => return "Unable to fetch the alarm list".to_string(),
    };
    let names = alarms.iter().map(|alarm| match alarm.alarm() {
        AlarmType::None => "UNKNOWN ".to_string(),
        kind => format!("{} ", kind.as_str_name()),
    });
    format!("Active Alarm(s): {}", names.collect::<String>())
}

async fn status(connector: &Connector, printer: Printer, endpoints: Vec<String>, program: Program) -> Result {
    let (mut statuses, mut result) = (Vec::new(), Ok(()));
    for endpoint in endpoints {
        let client = connector.to(&endpoint).connect().await?;
        match client.call(StatusRequest {}).await {
            Ok(response) => {
                let roles = match program {
                    Program::Ringctl => MemberRaftRoles::fetch(&client).await,
                    _ => None,
                };
                let features = roles.map(|roles| roles.0.cluster_features).unwrap_or_default();
                statuses.push(EndpointStatus {
                    endpoint,
                    response,
                    features,
                });
            }
            Err(error) => {
                let error = explain(&connector.to(&endpoint), error).await;
                stderr_line!("Failed to get the status of endpoint {endpoint} ({error})");
                result = Err(Failure::silent(exit::ERROR));
            }
        }
    }
    printer.print(&statuses).and(result)
}

async fn hash(connector: &Connector, printer: Printer, endpoints: Vec<String>, revision: i64) -> Result {
    let (mut hashes, mut result) = (Vec::new(), Ok(()));
    for endpoint in endpoints {
        let client = connector.to(&endpoint).connect().await?;
        match client.call(HashKvRequest { revision }).await {
            Ok(response) => hashes.push(EndpointHash { endpoint, response }),
            Err(error) => {
                let error = explain(&connector.to(&endpoint), error).await;
                stderr_line!("Failed to get the hash of endpoint {endpoint} ({error})");
                result = Err(Failure::error(error));
            }
        }
    }
    printer.print(&hashes).and(result)
}
