//! Merges the members' load measurements into tables and JSON for `top` and the doctor. Every name that a member sends
//! is escaped.

use crate::failure::{Failure, Result};
use ringctl_output::table::size;
use ringd_client::Method;
use ringd_keys::printable;
use ringd_proto::ringdpb::{LaggingWatch, LoadRequest, LoadResponse, LoadRow, MemberProgress};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;

pub const LOAD: Method = Method::read("/ringdpb.Diagnostics/Load").local();

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SortOrder {
    Calls,
    Bytes,
    Latency,
}

impl SortOrder {
    pub const ALL: [SortOrder; 3] = [SortOrder::Calls, SortOrder::Bytes, SortOrder::Latency];

    pub fn name(self) -> &'static str {
        match self {
            SortOrder::Calls => "calls",
            SortOrder::Bytes => "bytes",
            SortOrder::Latency => "latency",
        }
    }

    fn rank(self, row: &LoadRow) -> (u64, u64) {
        let bytes = row.received_bytes + row.sent_bytes;
        match self {
            SortOrder::Calls => (row.calls, bytes),
            SortOrder::Bytes => (bytes, row.calls),
            SortOrder::Latency => (mean_latency_us(row).unwrap_or(0), row.calls),
        }
    }
}

/// Rows of cells; the first has the headings.
pub type TextTable = Vec<Vec<String>>;

/// One measurement of the request load of all members.
pub struct LoadReport {
    request: LoadRequest,
    /// The responses by member ID, so that a member with several URLs counts once.
    responses: BTreeMap<u64, LoadResponse>,
    /// The endpoints that failed, each with its error.
    pub errors: Vec<String>,
}

impl LoadReport {
    pub fn new(request: LoadRequest) -> LoadReport {
        LoadReport {
            request,
            responses: BTreeMap::new(),
            errors: Vec::new(),
        }
    }

    pub fn add(&mut self, endpoint: &str, result: Result<LoadResponse>) {
        match result {
            Ok(response) => {
                let id = response.header.as_ref().map_or(0, |header| header.member_id);
                self.responses.insert(id, response);
            }
            Err(failure) => self
                .errors
                .push(printable(format!("{endpoint}: {}", failure.message).as_bytes())),
        }
    }

    pub fn has_responses(&self) -> bool {
        !self.responses.is_empty()
    }

    /// Fails if the measurement of any endpoint failed.
    pub fn check(&self) -> Result {
        match self.errors.is_empty() {
            true => Ok(()),
            false => Err(Failure::error(self.errors.join("\n"))),
        }
    }

    fn per_second(&self, total: u64) -> f64 {
        total as f64 * 1000.0 / f64::from(self.request.duration_ms)
    }

    fn sum(&self, figure: impl Fn(&LoadResponse) -> u64) -> u64 {
        self.responses.values().map(figure).sum()
    }

    pub fn merged(&self, table: fn(&LoadResponse) -> &[LoadRow], order: SortOrder) -> Vec<LoadRow> {
        let mut rows = BTreeMap::<_, LoadRow>::new();
        for row in self.responses.values().flat_map(table) {
            let entry = rows.entry((row.other, &row.name, &row.user));
            entry.and_modify(|sum| add_row(sum, row)).or_insert_with(|| row.clone());
        }
        let mut rows: Vec<LoadRow> = rows.into_values().collect();
        rows.sort_by_key(|row| Reverse(order.rank(row)));
        rows
    }

    fn lagging_watches(&self) -> Vec<&LaggingWatch> {
        let mut watches = Vec::from_iter(self.responses.values().flat_map(|response| &response.lagging_watches));
        watches.sort_by_key(|watch| Reverse(watch.revisions_behind));
        watches
    }

    /// The members with their roles, taken from the leader's response if there is one, otherwise from another member's.
    fn members(&self) -> Vec<(&MemberProgress, &'static str)> {
        let source = self
            .responses
            .iter()
            .max_by_key(|(id, response)| response.leader == **id);
        let Some((_, response)) = source else { return Vec::new() };
        let role = |member: &MemberProgress| match member.is_learner {
            _ if member.id == response.leader => "leader",
            true => "learner",
            false => "follower",
        };
        let mut members = Vec::from_iter(response.members.iter().map(|member| (member, role(member))));
        members.sort_by_key(|(member, _)| (Reverse(member.entries_behind), &member.name));
        members
    }

    /// One line with the total request load of all members.
    pub fn summary(&self) -> String {
        let total = |figure: fn(&LoadRow) -> u64| self.sum(|response| response.methods.iter().map(figure).sum());
        format!(
            "{} of {} members: {} calls/s, {}/s in, {}/s out, watches: {}",
            self.responses.len(),
            self.members().len(),
            rate(self.per_second(total(|row| row.calls))),
            size(self.per_second(total(|row| row.received_bytes)) as u64),
            size(self.per_second(total(|row| row.sent_bytes)) as u64),
            self.sum(|response| response.watches),
        )
    }

    /// The tables of prefixes, methods, clients, lagging watches and members.
    pub fn tables(&self, order: SortOrder) -> [TextTable; 5] {
        let watches = self.lagging_watches().into_iter().map(|watch| {
            let client = client_name(watch.address.as_bytes(), &watch.user);
            let cause = if watch.blocked { "client" } else { "member" };
            vec![
                printable(&watch.key),
                client,
                watch.revisions_behind.to_string(),
                cause.to_string(),
            ]
        });
        let members = self.members().into_iter().map(|(member, role)| {
            let unknown = || "?".to_string();
            let (state, behind) = match member.replication.as_str() {
                "" => (unknown(), unknown()),
                state => (printable(state.as_bytes()), member.entries_behind.to_string()),
            };
            let unapplied = self
                .responses
                .get(&member.id)
                .map(|response| response.apply_lag.to_string());
            let name = format!("{} ({:x})", printable(member.name.as_bytes()), member.id);
            vec![name, role.to_string(), state, behind, unapplied.unwrap_or_else(unknown)]
        });
        [
            self.load_table("PREFIX", |response| &response.prefixes, order),
            self.load_table("METHOD", |response| &response.methods, order),
            self.load_table("CLIENT", |response| &response.clients, order),
            table(&["LAGGING WATCH", "CLIENT", "BEHIND", "WAITS FOR"], watches),
            table(&["MEMBER", "ROLE", "REPLICATION", "BEHIND", "UNAPPLIED"], members),
        ]
    }

    fn load_table(&self, title: &str, rows: fn(&LoadResponse) -> &[LoadRow], order: SortOrder) -> TextTable {
        let rows = self.merged(rows, order).into_iter().map(|row| {
            let name = match row.name.is_empty() {
                _ if row.other => "(other)".to_string(),
                true => "(no prefix)".to_string(),
                false => client_name(&row.name, &row.user),
            };
            let mean = mean_latency_us(&row);
            let cells = [
                rate(self.per_second(row.calls)),
                rate(self.per_second(row.errors)),
                size(self.per_second(row.received_bytes) as u64),
                size(self.per_second(row.sent_bytes) as u64),
                latency(mean),
                latency(mean.map(|_| row.latency_max_us)),
            ];
            // Fixed column widths keep the layout stable between refreshes, and aligned across the tables.
            let cells = cells
                .iter()
                .zip([7, 5, 6, 6, 6, 6])
                .map(|(cell, width)| format!("{cell:>width$}"));
            [name].into_iter().chain(cells).chain([wait(&row)]).collect()
        });
        table(
            &[
                title, "CALLS/S", "ERR/S", "  IN/S", " OUT/S", "  MEAN", "   MAX", "WAIT",
            ],
            rows,
        )
    }

    /// The report with all rows. The figures are totals over the duration.
    pub fn json(&self, order: SortOrder) -> Value {
        let rows = |name: &str, table: fn(&LoadResponse) -> &[LoadRow]| {
            Vec::from_iter(self.merged(table, order).iter().map(|row| row_json(name, row)))
        };
        let watches = self.lagging_watches().into_iter().map(|watch| {
            json!({
                "key": printable(&watch.key),
                "address": printable(watch.address.as_bytes()),
                "user": printable(&watch.user),
                "revisions_behind": watch.revisions_behind,
                "waits_for_client": watch.blocked,
            })
        });
        let members = self.members().into_iter().map(|(member, role)| {
            let is_known = !member.replication.is_empty();
            json!({
                "id": format!("{:x}", member.id),
                "name": printable(member.name.as_bytes()),
                "role": role,
                "replication": is_known.then(|| printable(member.replication.as_bytes())),
                "entries_behind": is_known.then_some(member.entries_behind),
                "entries_unapplied": self.responses.get(&member.id).map(|response| response.apply_lag),
            })
        });
        json!({
            "seconds": f64::from(self.request.duration_ms) / 1000.0,
            "prefixes": rows("prefix", |response| &response.prefixes),
            "methods": rows("method", |response| &response.methods),
            "clients": rows("address", |response| &response.clients),
            "watches": self.sum(|response| response.watches),
            "unsynced_watches": self.sum(|response| response.unsynced_watches),
            "lagging_watches": Vec::from_iter(watches),
            "members": Vec::from_iter(members),
        })
    }
}

fn add_row(sum: &mut LoadRow, row: &LoadRow) {
    sum.calls += row.calls;
    sum.errors += row.errors;
    sum.received_bytes += row.received_bytes;
    sum.sent_bytes += row.sent_bytes;
    sum.timed_calls += row.timed_calls;
    sum.latency_sum_us += row.latency_sum_us;
    sum.latency_max_us = sum.latency_max_us.max(row.latency_max_us);
    for wait in &row.waits {
        match sum.waits.iter_mut().find(|known| known.reason == wait.reason) {
            Some(known) => known.sum_us += wait.sum_us,
            None => sum.waits.push(wait.clone()),
        }
    }
}

/// How long a call has waited for its turn on average, and what it waited for most.
fn wait(row: &LoadRow) -> String {
    let mean = (row.waits.iter().map(|wait| wait.sum_us).sum::<u64>()).checked_div(row.timed_calls);
    match row.waits.iter().max_by_key(|wait| wait.sum_us) {
        Some(longest) => format!("{} {}", latency(mean), printable(longest.reason.as_bytes())),
        None => latency(None),
    }
}

fn row_json(name: &str, row: &LoadRow) -> Value {
    let mean = mean_latency_us(row);
    let waits = (row.waits.iter()).map(|wait| (printable(wait.reason.as_bytes()), json!(wait.sum_us)));
    let mut object = json!({
        "calls": row.calls,
        "errors": row.errors,
        "received_bytes": row.received_bytes,
        "sent_bytes": row.sent_bytes,
        "latency_mean_us": mean,
        "latency_max_us": mean.map(|_| row.latency_max_us),
        "waited_us": serde_json::Map::from_iter(waits),
    });
    object[name] = json!((!row.other).then(|| printable(&row.name)));
    if !row.user.is_empty() {
        object["user"] = printable(&row.user).into();
    }
    object
}

pub fn table(headings: &[&str], rows: impl Iterator<Item = Vec<String>>) -> TextTable {
    let headings = headings.iter().map(|heading| heading.to_string()).collect();
    [headings].into_iter().chain(rows).collect()
}

fn client_name(address: &[u8], user: &[u8]) -> String {
    match user {
        [] => printable(address),
        user => format!("{}@{}", printable(user), printable(address)),
    }
}

fn mean_latency_us(row: &LoadRow) -> Option<u64> {
    row.latency_sum_us.checked_div(row.timed_calls)
}

pub fn rate(per_second: f64) -> String {
    match per_second > 0.0 && per_second < 9.95 {
        true => format!("{per_second:.1}"),
        false => format!("{per_second:.0}"),
    }
}

pub fn latency(microseconds: Option<u64>) -> String {
    match microseconds {
        None => "-".to_string(),
        Some(us @ ..1000) => format!("{us} µs"),
        Some(us @ ..9950) => format!("{:.1} ms", us as f64 / 1e3),
        Some(us @ ..1_000_000) => format!("{} ms", us / 1000),
        Some(us) => format!("{:.1} s", us as f64 / 1e6),
    }
}
