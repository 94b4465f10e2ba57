//! `usage`: what fills the database, as a tree of key prefixes and lists of keys.

mod history;

use super::quota::{self, Selection};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::terminal;
use ringctl_output::columns::align;
use ringctl_output::progress::Activity;
use ringctl_output::stderr_line;
use ringctl_output::table::size;
use ringctl_source::{Detail, Keyspace, Prefix, Scan, SourceFlags, USAGE, current_member};
use ringd_client::proto::{RangeRequest, StatusRequest, StatusResponse};
use ringd_client::{Bytes, Client, Code};
use ringd_config::input::PrefixPattern;
use ringd_keys::PREFIX_DEPTH_MAX;
use ringd_keys::printable;
use ringd_proto::etcdserverpb::ResponseHeader;
use ringd_proto::ringdpb::{KeyUsage, PrefixUsage, QuotaListResponse, QuotaStatus, UsageRequest, UsageResponse};
use ringd_state_machine::mvcc::usage::KeyspaceUsageTotals;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::path::Path;
use std::time::Duration;

/// The timeout of the member's usage scan, unless `--command-timeout` is set, whose default is too short for large
/// stores.
const SCAN_TIMEOUT: Duration = Duration::from_secs(600);
const BOUND_NOTE: &str = "\nThere are too many prefixes to track: small ones count as (other), and figures\n\
                          with > are lower bounds. Name a longer prefix or lower --depth.\n";

#[derive(clap::Args)]
pub(crate) struct PrefixUsageArgs {
    /// Levels of the tree below the prefix
    #[arg(long, default_value = "2")]
    depth: u64,
    /// Maximum sub-prefixes shown per prefix, and maximum keys per key list
    #[arg(long, default_value = "10")]
    limit: u64,
    /// The character that ends a level of a key
    #[arg(long, default_value = "/")]
    separator: String,
    /// Backend quota in bytes to compare the usage with, for --from
    #[arg(long, default_value = "2147483648")]
    quota_backend_bytes: i64,
    #[command(flatten)]
    source: SourceFlags,
}

impl PrefixUsageArgs {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let is_json = invocation.is_json()?;
        let prefix = match &invocation.operands.values[..] {
            [] => Bytes::new(),
            [prefix] => prefix.clone(),
            _ => return Err(Failure::bad_arguments("usage takes at most one prefix")),
        };
        let request = UsageRequest {
            prefix: prefix.clone(),
            depth: self.depth.try_into().unwrap_or(u32::MAX),
            separator: self.separator.clone().into(),
            key_limit: self.limit.try_into().unwrap_or(u32::MAX),
        };
        // The flags are checked before a large file is read.
        totals(&request)?;
        let point = self.source.point.parse()?;
        let source = self.source.open(invocation).await?;
        let keyspace = match source.keyspace(point, &RangeRequest::prefix(""), Detail::Sizes).await? {
            Keyspace::Cluster { client, .. } => {
                let probe = RangeRequest {
                    count_only: true,
                    ..RangeRequest::key(Prefix::covering(&prefix).key)
                };
                Keyspace::latest(&current_member(&client, &probe).await?)
            }
            stored => stored,
        };
        let (report, quotas) = self.measure(invocation, &keyspace, request).await?;
        let operand = String::from_utf8_lossy(&prefix);
        if report.response.prefixes[0].stored_bytes == 0 && Path::new(&*operand).exists() {
            stderr_line!("No key has this prefix. To read a file or a directory, use --from.");
        }
        terminal::write(match is_json {
            true => {
                let mut json = report.json();
                if !quotas.is_empty() {
                    json["prefix_quotas"] = quota::json(&quotas);
                }
                format!("{json}\n")
            }
            false => {
                let quotas = quota::table(&quotas).map(|table| format!("\n{table}\n"));
                report.text(self.limit as usize) + &quotas.unwrap_or_default()
            }
        })
    }

    async fn measure(
        &self,
        invocation: &Invocation,
        keyspace: &Keyspace,
        mut request: UsageRequest,
    ) -> Result<(UsageTree, Vec<QuotaStatus>)> {
        let text = request.prefix.clone();
        let prefix = Prefix::resolve(&text, keyspace).await?;
        request.prefix = prefix.head();
        let pattern = match &prefix {
            Prefix::Pattern(pattern) => Some(pattern),
            Prefix::Literal(_) => None,
        };
        if pattern.is_some() {
            request.depth = depth_with_matches(&text, &request);
        }
        let (mut tree, quotas) = match (keyspace, pattern) {
            (Keyspace::Cluster { client, .. }, _) => {
                query(client, invocation, &request, pattern.map(|_| &text[..])).await?
            }
            (Keyspace::Stored(stored), _) => {
                let is_selected = |key: &[u8]| pattern.is_none_or(|pattern| pattern.matches(key));
                let response = UsageResponse {
                    db_size_quota: self.quota_backend_bytes,
                    ..stored.usage_of(&is_selected, totals(&request)?)?
                };
                (UsageTree::new(response)?, Vec::new())
            }
        };
        // The root has only the matching keys, so it must not pass for the prefix before the first star.
        if pattern.is_some() {
            tree.response.prefixes[0].prefix = text;
        }
        Ok((tree, quotas))
    }
}

fn totals(request: &UsageRequest) -> Result<KeyspaceUsageTotals> {
    KeyspaceUsageTotals::new(request).map_err(|error| Failure::bad_arguments(error.to_string()))
}

/// The tree of a pattern begins before its first star, but `--depth` counts from its end.
fn depth_with_matches(pattern: &[u8], request: &UsageRequest) -> u32 {
    let separator = request.separator.first().unwrap_or(&b'/');
    let levels = |text: &[u8]| text.iter().skip(1).filter(|byte| *byte == separator).count();
    let added = levels(pattern).saturating_sub(levels(&request.prefix));
    (request.depth as usize + added).min(PREFIX_DEPTH_MAX) as u32
}

async fn query(
    client: &Client,
    invocation: &Invocation,
    request: &UsageRequest,
    pattern: Option<&[u8]>,
) -> Result<(UsageTree, Vec<QuotaStatus>)> {
    // Call `Status` before the slow usage scan, so that an unreachable member fails within the usual timeout.
    let status = client.call(StatusRequest {}).await?;
    let client = client.with_timeout(invocation.explicit_timeout.unwrap_or(SCAN_TIMEOUT));
    let parsed = pattern.map(PrefixPattern::new);
    let measure_live = async || scan(&client, &status, request, parsed.as_ref()).await;
    let sums: UsageResponse = match client.unary(USAGE, request).await {
        // The call needs the role root. Other users may still read their own prefix.
        Err(error) if matches!(error.code(), Code::Unimplemented | Code::PermissionDenied) => {
            return Ok((measure_live().await?, Vec::new()));
        }
        result => result?,
    };
    let usage = match pattern {
        None => UsageTree::new(sums)?,
        Some(pattern) if matches!(request.separator[..], [] | [b'/']) => UsageTree {
            bound_note: history::BOUND_NOTE,
            ..UsageTree::new(history::add(measure_live().await?.response, sums, pattern))?
        },
        // The levels of the sums are not those of the pattern.
        Some(_) => measure_live().await?,
    };
    let selection = Selection {
        head: request.prefix.clone(),
        pattern,
        limit: request.key_limit,
    };
    let quotas = match client.unary(quota::QUOTA_LIST.local(), &selection.request(false)).await {
        Ok(QuotaListResponse { quotas, .. }) => selection.apply(quotas),
        Err(error) if error.code() == Code::Unimplemented => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    Ok((usage, quotas))
}

/// Measures the live keys without the `Usage` call.
async fn scan(
    client: &Client,
    status: &StatusResponse,
    request: &UsageRequest,
    pattern: Option<&PrefixPattern>,
) -> Result<UsageTree> {
    let keyspace = Keyspace::latest(client);
    let mut tally = totals(request)?;
    let progress = Activity::keys("reading");
    let mut measure = async |prefix: Bytes| -> Result {
        let mut scan = Scan::new(&keyspace, prefix, None);
        while scan.position.is_some() {
            let (keys, _) = scan.measure(&mut tally).await?;
            (0..keys).for_each(|_| progress.count_key());
        }
        Ok(())
    };
    if let Some(pattern) = pattern {
        let mut scan = Scan::new(&keyspace, request.prefix.clone(), None);
        while scan.position.is_some() {
            for matched in scan.matches(pattern).await? {
                measure(matched).await?;
            }
        }
    } else {
        measure(request.prefix.clone()).await?;
    }
    let tree = UsageTree::new(UsageResponse {
        header: Some(ResponseHeader {
            revision: status.header.map_or(0, |header| header.revision),
            ..ResponseHeader::default()
        }),
        db_size: status.db_size,
        db_size_in_use: status.db_size_in_use,
        db_size_quota: status.db_size_quota,
        // The rest of the space in use belongs to other prefixes and the history, so it is not divided among these.
        stored_bytes: status.db_size_in_use.max(0) as u64,
        ..tally.finish()
    })?;
    Ok(UsageTree {
        has_history: false,
        ..tree
    })
}

/// A usage response, with its key prefixes arranged as a tree.
struct UsageTree {
    response: UsageResponse,
    /// For each prefix, the positions of the prefixes directly below it, largest first.
    children: Vec<Vec<usize>>,
    has_history: bool,
    /// Explains the figures that are lower bounds.
    bound_note: &'static str,
}

impl UsageTree {
    fn new(response: UsageResponse) -> Result<UsageTree> {
        let prefixes = &response.prefixes;
        if prefixes.is_empty() {
            return Err(Failure::error("the member's response has no prefixes"));
        }
        let (mut children, mut ancestors) = (vec![Vec::new(); prefixes.len()], Vec::<usize>::new());
        for (position, usage) in prefixes.iter().enumerate() {
            ancestors.retain(|ancestor| usage.prefix.starts_with(&prefixes[*ancestor].prefix));
            // The tree is printed recursively.
            if ancestors.len() > PREFIX_DEPTH_MAX {
                return Err(Failure::error(
                    "the prefixes in the member's response are nested too deeply",
                ));
            }
            if let Some(parent) = ancestors.last() {
                children[*parent].push(position);
            }
            ancestors.push(position);
        }
        for siblings in &mut children {
            siblings.sort_by_key(|child| Reverse(prefixes[*child].stored_bytes));
        }
        Ok(UsageTree {
            response,
            children,
            has_history: true,
            bound_note: BOUND_NOTE,
        })
    }

    /// The part of the quota that a prefix takes: what counts against it, divided in proportion to the stored bytes.
    fn quota_share(&self, usage: &PrefixUsage) -> Option<f64> {
        let response = &self.response;
        let of_store = usage.stored_bytes as f64 / response.stored_bytes.max(1) as f64;
        let used = match response.data_bytes {
            0 => response.db_size_in_use as f64,
            bytes => bytes as f64,
        };
        (response.db_size_quota > 0).then(|| of_store * used / response.db_size_quota as f64)
    }

    fn revision(&self) -> i64 {
        self.response.header.as_ref().map_or(0, |header| header.revision)
    }

    fn text(&self, limit: usize) -> String {
        let response = &self.response;
        let bytes = |bytes: i64| size(bytes.max(0) as u64);
        let quota = match response.db_size_quota {
            // etcd 3.5 does not report its quota.
            0 if !self.has_history => "quota unknown".to_string(),
            ..=0 => "no quota".to_string(),
            quota => format!("quota {}", bytes(quota)),
        };
        let (total, in_use) = (bytes(response.db_size), bytes(response.db_size_in_use));
        let mut text = format!(
            "Revision {}, database {total}, {in_use} in use, {quota}\n",
            self.revision()
        );
        let mut tree = vec![
            ["PREFIX", "KEYS", "LIVE", "HISTORY", "QUOTA"]
                .map(String::from)
                .to_vec(),
        ];
        self.add_subtree(&mut tree, 0, 0, limit);
        let (largest, rewritten) = (&response.largest, &response.most_rewritten);
        for rows in [
            tree,
            key_rows("LARGEST KEYS", largest),
            key_rows("MOST REWRITTEN KEYS", rewritten),
        ] {
            if rows.len() > 1 {
                text += &format!("\n{}\n", align(&rows, None).join("\n"));
            }
        }
        if response.prefixes.iter().any(|usage| usage.partial) {
            text += self.bound_note;
        }
        if !self.has_history {
            text += "\nThe server did not report its history. To include it, use --from with a snapshot.\n";
        }
        text
    }

    fn add_subtree(&self, rows: &mut Vec<Vec<String>>, position: usize, level: usize, limit: usize) {
        let usage = &self.response.prefixes[position];
        let name = if usage.prefix.is_empty() {
            "(all)".to_string()
        } else {
            printable(&usage.prefix)
        };
        rows.push(self.row(level, &name, usage));
        let mut rest = usage.clone();
        for child in self.children[position].iter().take(limit) {
            self.add_subtree(rows, *child, level + 1, limit);
            let child = &self.response.prefixes[*child];
            rest.keys = rest.keys.saturating_sub(child.keys);
            rest.live_bytes = rest.live_bytes.saturating_sub(child.live_bytes);
            rest.history_bytes = rest.history_bytes.saturating_sub(child.history_bytes);
            rest.stored_bytes = rest.stored_bytes.saturating_sub(child.stored_bytes);
        }
        if (1..usage.stored_bytes).contains(&rest.stored_bytes) {
            rest.partial = false;
            rows.push(self.row(level + 1, "(other)", &rest));
        }
    }

    fn row(&self, level: usize, name: &str, usage: &PrefixUsage) -> Vec<String> {
        let bound = if usage.partial { ">" } else { "" };
        let share = self
            .quota_share(usage)
            .map(|share| format!("{bound}{:.1}%", 100.0 * share));
        let history = self
            .has_history
            .then(|| format!("{bound}{}", size(usage.history_bytes)));
        vec![
            format!("{}{name}", "  ".repeat(level)),
            format!("{bound}{}", usage.keys),
            format!("{bound}{}", size(usage.live_bytes)),
            history.unwrap_or_else(|| "-".to_string()),
            share.unwrap_or_else(|| "-".to_string()),
        ]
    }

    fn json(&self) -> Value {
        let prefix = |usage: &PrefixUsage| {
            json!({
                "prefix": printable(&usage.prefix),
                "keys": usage.keys,
                "live_bytes": usage.live_bytes,
                "history_records": self.has_history.then_some(usage.history_records),
                "history_bytes": self.has_history.then_some(usage.history_bytes),
                "quota_share": self.quota_share(usage),
                "partial": usage.partial,
            })
        };
        let key = |key: &KeyUsage| {
            json!({
                "key": printable(&key.key),
                "truncated": key.truncated,
                "size": key.size,
                "version": key.version,
            })
        };
        let response = &self.response;
        json!({
            "revision": self.revision(),
            "db_size": response.db_size,
            "db_size_in_use": response.db_size_in_use,
            "quota": (response.db_size_quota > 0).then_some(response.db_size_quota),
            "prefixes": Vec::from_iter(response.prefixes.iter().map(prefix)),
            "largest_keys": Vec::from_iter(response.largest.iter().map(key)),
            "most_rewritten_keys": Vec::from_iter(response.most_rewritten.iter().map(key)),
        })
    }
}

fn key_rows(title: &str, keys: &[KeyUsage]) -> Vec<Vec<String>> {
    let rows = keys.iter().map(|key| {
        let name = printable(&key.key) + if key.truncated { "…" } else { "" };
        vec![name, size(key.size), key.version.to_string()]
    });
    [[title, "SIZE", "WRITES"].map(String::from).to_vec()]
        .into_iter()
        .chain(rows)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_that_is_deeper_than_any_request_is_refused() {
        for (depth, is_valid) in [(PREFIX_DEPTH_MAX, true), (PREFIX_DEPTH_MAX + 1, false)] {
            let prefixes = (0..=depth).map(|level| PrefixUsage {
                prefix: "a/".repeat(level).into(),
                ..Default::default()
            });
            let response = UsageResponse {
                prefixes: prefixes.collect(),
                ..Default::default()
            };
            assert_eq!(UsageTree::new(response).is_ok(), is_valid);
        }
    }
}
