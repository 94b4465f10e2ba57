//! One measurement of `top`: the load of every member, and then a sample of the writes from one of them.

use super::sample::{Accuracy, Sample};
use super::writes::WriteReport;
use futures_util::future::join_all;
use ringctl_online::connect::Connector;
use ringctl_online::failure::{Failure, Result, call_failure};
use ringctl_online::load::{LOAD, LoadReport, SortOrder, TextTable};
use ringctl_online::readiness;
use ringctl_output::columns::align;
use ringd_client::proto::StatusRequest;
use ringd_client::{Client, Code, Error};
use ringd_keys::printable;
use ringd_proto::ringdpb::{LoadRequest, LoadResponse};
use serde_json::Value;
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::sync::OnceCell;

pub(super) struct Measurement {
    pub load: LoadReport,
    pub writes: WriteReport,
}

impl Measurement {
    pub(super) fn tables(&self, order: SortOrder) -> Vec<TextTable> {
        Vec::from_iter(self.load.tables(order).into_iter().chain(self.writes.tables(order)))
    }

    /// The report as text, with at most `limit` rows in each table.
    pub(super) fn text(&self, order: SortOrder, limit: usize) -> String {
        let mut text = format!("{}\n", self.load.summary());
        text.extend(self.writes.error.iter().map(|error| format!("{error}\n")));
        for mut table in self.tables(order) {
            table.truncate(limit.saturating_add(1));
            text += &format!("\n{}\n", align(&table, None).join("\n"));
        }
        text
    }

    pub(super) fn json(&self, order: SortOrder) -> Value {
        let mut report = self.load.json(order);
        report["writes"] = self.writes.json(order);
        report
    }

    /// Every member has all writes, so it does not matter if some members did not respond.
    pub(super) fn into_writes(self) -> Result<WriteReport> {
        if !self.load.has_responses() {
            self.load.check()?;
        }
        match self.writes.error {
            Some(error) => Err(Failure::error(error)),
            None => Ok(self.writes),
        }
    }
}

/// The revisions that a member applied while it measured its load.
struct Applied {
    client: Client,
    timeout: Duration,
    revisions: Range<i64>,
    duration: Duration,
}

impl Applied {
    async fn writes(self, depth: usize) -> WriteReport {
        let mut sample = Sample::default();
        let result = tokio::time::timeout(self.timeout, sample.read(&self.client, self.revisions)).await;
        let result = result.unwrap_or_else(|_| Err(Failure::error("--command-timeout has passed")));
        if result.is_err() {
            sample.accuracy = Accuracy::Incomplete;
        }
        let mut report = WriteReport::new(&sample, self.duration, depth);
        report.error = result.err().map(|failure| {
            let cause = printable(failure.message.as_bytes());
            format!("failed to read the sample of the writes, so some are missing: {cause}")
        });
        report
    }
}

/// An endpoint that `top` measures. It is connected by the first measurement that reaches it.
struct MonitoredMember {
    endpoint: String,
    connector: Connector,
    client: OnceCell<Client>,
}

impl MonitoredMember {
    async fn measure(&self, request: LoadRequest) -> Result<(LoadResponse, Applied)> {
        let client = self.client.get_or_try_init(|| self.connector.connect_quietly()).await?;
        // Unlike in other commands, a timeout is not logged, because a log line would garble `top`'s screen.
        let error = match self.call(client, request).await {
            Ok(measured) => return Ok(measured),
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

    async fn call(&self, client: &Client, request: LoadRequest) -> Result<(LoadResponse, Applied), Error> {
        let timeout = self.connector.globals.command_timeout;
        let status = client.call(StatusRequest {}).await?;
        let began = Instant::now();
        let patient = client.with_timeout(Duration::from_millis(request.duration_ms.into()) + timeout);
        let load: LoadResponse = patient.unary(LOAD, &request).await?;
        let before = status.header.map_or(0, |header| header.revision);
        let after = load.header.as_ref().map_or(0, |header| header.revision);
        let applied = Applied {
            client: client.clone(),
            timeout,
            revisions: before.max(0).saturating_add(1)..after.saturating_add(1),
            duration: began.elapsed(),
        };
        Ok((load, applied))
    }
}

pub(super) struct MonitoredMembers(Vec<MonitoredMember>);

impl MonitoredMembers {
    pub(super) fn new(connector: &Connector, endpoints: &[String]) -> MonitoredMembers {
        let members = endpoints.iter().map(|endpoint| MonitoredMember {
            endpoint: endpoint.clone(),
            connector: connector.to(endpoint),
            client: OnceCell::new(),
        });
        MonitoredMembers(members.collect())
    }

    /// Measures all members concurrently, and samples the writes from the one that has the latest.
    pub(super) async fn measure(&self, request: LoadRequest) -> Measurement {
        let results = join_all(self.0.iter().map(|member| member.measure(request))).await;
        let mut load = LoadReport::new(request);
        let mut sources = Vec::new();
        for (member, result) in self.0.iter().zip(results) {
            let response = result.map(|(response, applied)| {
                sources.push(applied);
                response
            });
            load.add(&member.endpoint, response);
        }
        let writes = match sources.into_iter().max_by_key(|applied| applied.revisions.end) {
            Some(applied) => applied.writes(request.depth as usize).await,
            None => WriteReport::default(),
        };
        Measurement { load, writes }
    }
}
