//! `top`: shows the members' load by prefix, method and client, and the writes by key, field manager and prefix.
//! `online::load` builds the tables of the load and `writes` those of the writes, and `screen` shows them live.

mod flow_schema;
mod measurement;
mod sample;
mod screen;
mod writes;

use super::endpoint::select_endpoints;
use flow_schema::ApiClient;
use measurement::MonitoredMembers;
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::load::SortOrder;
use ringctl_online::{go, terminal};
use ringd_keys::PREFIX_DEPTH_MAX;
use ringd_log_core::limits::{LOAD_DURATION_MAX, LOAD_DURATION_MIN};
use ringd_proto::ringdpb::LoadRequest;
use std::io::{IsTerminal, stdin, stdout};
use std::time::Duration;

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
    /// Instead of the tables, print a Kubernetes FlowSchema that slows the writes of this field manager
    #[arg(long)]
    flow_schema: Option<String>,
    /// The user as whom that field manager calls the apiserver, such as system:serviceaccount:NAMESPACE:NAME
    #[arg(long)]
    apiserver_user: Option<String>,
}

impl Top {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        invocation.operands.exactly::<0>("top takes no arguments")?;
        let (is_json, request) = (invocation.is_json()?, self.request()?);
        let order = SortOrder::ALL.into_iter().find(|order| order.name() == self.sort);
        let order = order.ok_or_else(|| Failure::bad_arguments("--sort must be calls, bytes or latency"))?;
        let api_client = self.flow_schema.as_deref().zip(self.apiserver_user.as_deref());
        let api_client = api_client
            .map(|(manager, user)| ApiClient::new(manager, user))
            .transpose()?;
        let (connector, _) = invocation.connector()?;
        let members = MonitoredMembers::new(&connector, &select_endpoints(&connector, self.cluster).await?);
        if let Some(api_client) = api_client {
            let writes = members.measure(request).await.into_writes()?;
            return terminal::write(api_client.flow_schema(&writes)?);
        }
        if !self.once && !is_json && stdin().is_terminal() && stdout().is_terminal() {
            if self.limit.is_some() {
                return Err(Failure::bad_arguments("--limit needs --once"));
            }
            return screen::run(&members, request, order).await;
        }
        let report = members.measure(request).await;
        if report.load.has_responses() {
            terminal::write(match is_json {
                true => format!("{}\n", report.json(order)),
                false => report.text(order, self.limit.unwrap_or(ROWS_DEFAULT) as usize),
            })?;
        }
        report.load.check()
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
