//! `top`: shows the members' load by prefix, method and client. `online::load` builds the tables, and `screen` shows
//! them live.

mod screen;

use super::endpoint::select_endpoints;
use crate::online::connect::Connector;
use crate::online::failure::{Failure, Result, call_failure};
use crate::online::invocation::Invocation;
use crate::online::load::{LOAD, LoadReport, SortOrder};
use crate::online::{go, readiness, terminal};
use ringd_client::{Client, Code};
use ringd_keys::PREFIX_DEPTH_MAX;
use ringd_log_core::limits::{LOAD_DURATION_MAX, LOAD_DURATION_MIN};
use ringd_proto::ringdpb::{LoadRequest, LoadResponse};
use std::io::{IsTerminal, stdin, stdout};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;

const ROWS_DEFAULT: u64 = 10;

#[derive(clap::Args)]
pub(crate) struct Top {
    /// Print one measurement and exit; implied without a terminal
    #[arg(long)]
    once: bool,
    /// Measure all members of the cluster, instead of those in --endpoints
    #[arg(long)]
    cluster: bool,
    /// Duration of a measurement
    #[arg(long, default_value = "2s", value_parser = go::parse_duration)]
    interval: Duration,
    /// Number of key path levels by which requests are grouped
    #[arg(long, default_value = "2")]
    depth: u64,
    /// Show each connection as a client, instead of each host
    #[arg(long)]
    ports: bool,
    /// Order of the rows: calls, bytes or latency
    #[arg(long, default_value = "calls")]
    sort: String,
    /// Maximum rows per table in the text output of --once (default 10)
    #[arg(long)]
    limit: Option<u64>,
}

impl Top {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        invocation.operands.exactly::<0>("top takes no arguments")?;
        let (is_json, request) = (invocation.is_json()?, self.request()?);
        let order = SortOrder::ALL.into_iter().find(|order| order.name() == self.sort);
        let order = order.ok_or_else(|| Failure::bad_arguments("--sort must be calls, bytes or latency"))?;
        let (connector, _) = invocation.connector()?;
        let endpoints = select_endpoints(&connector, self.cluster).await?;
        let members = MonitoredMembers(
            endpoints
                .iter()
                .map(|endpoint| MonitoredMember::new(&connector, endpoint))
                .collect(),
        );
        if !self.once && !is_json && stdin().is_terminal() && stdout().is_terminal() {
            if self.limit.is_some() {
                return Err(Failure::bad_arguments("--limit needs --once"));
            }
            return screen::run(&members, request, order).await;
        }
        let report = members.measure(request).await;
        if report.has_responses() {
            terminal::write(match is_json {
                true => format!("{}\n", report.json(order)),
                false => report.text(order, self.limit.unwrap_or(ROWS_DEFAULT) as usize),
            })?;
        }
        report.check()
    }

    fn request(&self) -> Result<LoadRequest> {
        if !(LOAD_DURATION_MIN..=LOAD_DURATION_MAX).contains(&self.interval) {
            let message = format!("--interval must be between {LOAD_DURATION_MIN:?} and {LOAD_DURATION_MAX:?}");
            return Err(Failure::bad_arguments(message));
        }
        if !(1..=PREFIX_DEPTH_MAX as u64).contains(&self.depth) {
            return Err(Failure::bad_arguments(format!(
                "--depth must be between 1 and {PREFIX_DEPTH_MAX}"
            )));
        }
        Ok(LoadRequest {
            duration_ms: self.interval.as_millis() as u32,
            depth: self.depth as u32,
            by_port: self.ports,
        })
    }
}

/// An endpoint that `top` measures. It is connected by the first measurement that reaches it.
struct MonitoredMember {
    endpoint: String,
    connector: Connector,
    client: OnceCell<Client>,
}

impl MonitoredMember {
    fn new(connector: &Connector, endpoint: &str) -> Arc<MonitoredMember> {
        Arc::new(MonitoredMember {
            endpoint: endpoint.to_string(),
            connector: connector.to(endpoint),
            client: OnceCell::new(),
        })
    }

    async fn measure(self: Arc<MonitoredMember>, request: LoadRequest) -> Result<LoadResponse> {
        let client = self.client.get_or_try_init(|| self.connector.connect_quietly()).await?;
        let timeout = Duration::from_millis(request.duration_ms.into()) + self.connector.globals.command_timeout;
        let client = client.with_timeout(timeout);
        // Unlike in other commands, a timeout is not logged, because a log line would garble `top`'s screen.
        let error = match client.unary(LOAD, &request).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        if error.code() == Code::DeadlineExceeded
            && let Some(cause) = readiness::explain(&self.endpoint, &self.connector.tls).await
        {
            return Err(Failure::error(cause));
        }
        Err(match error.status() {
            Some(status) if error.code() != Code::Unimplemented => Failure::error(status.message()),
            _ => call_failure(error, "it does not account for its load"),
        })
    }
}

struct MonitoredMembers(Vec<Arc<MonitoredMember>>);

impl MonitoredMembers {
    /// Measures the request load of all members concurrently.
    async fn measure(&self, request: LoadRequest) -> LoadReport {
        let spawn = |member: &Arc<MonitoredMember>| tokio::spawn(member.clone().measure(request));
        let tasks: Vec<_> = self.0.iter().map(spawn).collect();
        let mut report = LoadReport::new(request);
        for (member, task) in self.0.iter().zip(tasks) {
            let result = task
                .await
                .unwrap_or_else(|error| Err(Failure::error(error.to_string())));
            report.add(&member.endpoint, result);
        }
        report
    }
}
