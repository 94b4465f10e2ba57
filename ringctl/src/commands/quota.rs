//! The `quota` commands, and the table of use against quota that `usage` shows too.

use ringctl_online::failure::{Failure, Result, call_failure};
use ringctl_online::invocation::Invocation;
use ringctl_online::terminal;
use ringctl_output::columns::align;
use ringctl_output::stderr_line;
use ringctl_source::overlaps;
use ringd_client::{Bytes, Client, Error, Method};
use ringd_config::input::{self, PrefixPattern};
use ringd_keys::printable;
use ringd_proto::ringdpb::{
    self as pb, QuotaDeleteRequest, QuotaDeleteResponse, QuotaListRequest, QuotaListResponse, QuotaPrefixUsage,
    QuotaSetRequest, QuotaSetResponse, QuotaStatus,
};
use ringd_state_machine::state::prefix_quotas::Pattern;
use serde_json::{Value, json};

pub(super) const QUOTA_LIST: Method = Method::read("/ringdpb.Admin/QuotaList");

#[derive(clap::Subcommand)]
pub(crate) enum Quota {
    /// Limits the live bytes or keys under a prefix
    ///
    /// A * stands for one path segment, and gives each match a quota of its own; quote it for the shell. A limit
    /// that is omitted stays as it is, and the value none removes it.
    #[command(override_usage = "<prefix>")]
    Set {
        /// Maximum size of the keys and values, such as 500MiB, or none; M, Mi and MiB are powers of 1024, MB is one of
        /// 1000
        #[arg(long)]
        bytes: Option<String>,
        /// Maximum number of keys, or none
        #[arg(long)]
        keys: Option<String>,
        /// Has no effect: a limit that is omitted is always kept
        #[arg(long)]
        keep: bool,
    },
    /// Lists the quotas and their use
    ///
    /// In the prefix, * matches within one level; quote it for the shell.
    #[command(override_usage = "[prefix]")]
    List {
        /// Maximum prefixes shown, apart from the fullest of each quota; the fullest come first
        #[arg(long, default_value = "100")]
        limit: u64,
    },
    /// Deletes a quota, but none of its keys
    #[command(override_usage = "<prefix>")]
    Delete,
}

impl Quota {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let is_json = invocation.is_json()?;
        let (text, json) = match self {
            Quota::Set { bytes, keys, .. } => set(invocation, bytes.as_deref(), keys.as_deref()).await?,
            Quota::List { limit } => list(invocation, *limit).await?,
            Quota::Delete => {
                let request = QuotaDeleteRequest {
                    prefix: prefix_operand(invocation, "delete")?,
                };
                let (client, _) = invocation.connect().await?;
                let deleted = client.unary(Method::write("/ringdpb.Admin/QuotaDelete"), &request);
                let _: QuotaDeleteResponse = deleted.await.map_err(failure)?;
                let prefix = printable(&request.prefix);
                (format!("Quota of {prefix} deleted"), json!({ "quota": prefix }))
            }
        };
        terminal::write_line(if is_json { json.to_string() } else { text })
    }
}

fn failure(error: Error) -> Failure {
    call_failure(error, "quotas need this release of ringd on every member")
}

fn prefix_operand(invocation: &Invocation, command: &str) -> Result<Bytes> {
    let [prefix] = &invocation.operands.values[..] else {
        let message = format!("quota {command} takes one prefix; quote it if it has a *");
        return Err(Failure::bad_arguments(message));
    };
    let pattern = Pattern::parse(prefix).map_err(|error| Failure::bad_arguments(error.to_string()))?;
    Ok(pattern.text().clone())
}

/// The value of a limit's flag, in which `none` is 0, as on the wire.
fn limit(flag: &str, text: &str, parse: fn(&str) -> std::result::Result<u64, input::ValueError>) -> Result<u64> {
    if text.trim().eq_ignore_ascii_case("none") {
        return Ok(0);
    }
    match parse(text) {
        Ok(0) => Err(Failure::bad_arguments(format!(
            "--{flag} must be at least 1, or none for no limit"
        ))),
        parsed => parsed.map_err(|error| Failure::bad_arguments(format!("--{flag}: {error}"))),
    }
}

/// Whether `prefix` is one of the matches of `pattern`, with or without keys.
fn is_match(pattern: &[u8], prefix: &[u8]) -> bool {
    let [wanted, given] = [pattern, prefix].map(|text| Vec::from_iter(text.split(|byte| *byte == b'/')));
    let fits = |(wanted, given): (&&[u8], &&[u8])| *wanted == b"*" || wanted == given;
    !prefix.contains(&b'*') && wanted.len() == given.len() && wanted.iter().zip(&given).all(fits)
}

/// The quotas that a new one on `prefix` replaces: its own, or else those with a `*` that match it.
async fn replaced_quotas(client: &Client, prefix: &Bytes) -> Result<Vec<pb::Quota>> {
    let request = QuotaListRequest {
        prefix: prefix.clone(),
        limit: 1,
        linearizable: true,
    };
    let response: QuotaListResponse = client.unary(QUOTA_LIST, &request).await.map_err(failure)?;
    let quotas = response.quotas.into_iter().filter_map(|status| status.quota);
    let (own, mut others): (Vec<_>, Vec<_>) = quotas.partition(|quota| quota.prefix == prefix);
    others.retain(|quota| is_match(&quota.prefix, prefix));
    Ok(if own.is_empty() { others } else { own })
}

async fn set(invocation: &Invocation, bytes: Option<&str>, keys: Option<&str>) -> Result<(String, Value)> {
    let prefix = prefix_operand(invocation, "set")?;
    let bytes = bytes.map(|text| limit("bytes", text, input::size)).transpose()?;
    let keys = keys.map(|text| limit("keys", text, input::count)).transpose()?;
    if bytes.is_none() && keys.is_none() {
        return Err(Failure::bad_arguments("quota set needs --bytes, --keys or both"));
    }
    let (client, _) = invocation.connect().await?;
    let replaced = if bytes.is_none() || keys.is_none() {
        replaced_quotas(&client, &prefix).await?
    } else {
        Vec::new()
    };
    let tightest = |limit: fn(&pb::Quota) -> u64| replaced.iter().map(limit).filter(|max| *max > 0).min();
    let quota = pb::Quota {
        prefix,
        max_bytes: bytes.or(tightest(|quota| quota.max_bytes)).unwrap_or(0),
        max_keys: keys.or(tightest(|quota| quota.max_keys)).unwrap_or(0),
    };
    let limits = match (quota.max_bytes, quota.max_keys) {
        (0, 0) => {
            return Err(Failure::bad_arguments(
                "no limit would remain; use `quota delete` for that",
            ));
        }
        (bytes, 0) => format!("{}, any number of keys", size(bytes)),
        (0, keys) => format!("any size, {keys} keys"),
        (bytes, keys) => format!("{}, {keys} keys", size(bytes)),
    };
    let output = (
        format!("Quota of {} set: {limits}", printable(&quota.prefix)),
        limits_json(&quota),
    );
    let request = QuotaSetRequest { quota: Some(quota) };
    let set = client.unary(Method::write("/ringdpb.Admin/QuotaSet"), &request);
    let _: QuotaSetResponse = set.await.map_err(failure)?;
    Ok(output)
}

async fn list(invocation: &Invocation, limit: u64) -> Result<(String, Value)> {
    let text = match &invocation.operands.values[..] {
        [] => Bytes::new(),
        [prefix] => prefix.clone(),
        _ => return Err(Failure::bad_arguments("quota list takes at most one prefix")),
    };
    let pattern = PrefixPattern::new(&text);
    let selection = Selection {
        head: Bytes::copy_from_slice(pattern.head()),
        pattern: pattern.literal().is_none().then_some(&text[..]),
        limit: limit.try_into().unwrap_or(u32::MAX),
    };
    let (client, _) = invocation.connect().await?;
    let request = selection.request(true);
    let response: QuotaListResponse = client.unary(QUOTA_LIST, &request).await.map_err(failure)?;
    let members = response.unsupported_members.iter().map(|id| format!("{id:x}"));
    let members = Vec::from_iter(members);
    for id in members.iter().filter(|_| !response.quotas.is_empty()) {
        stderr_line!(
            "Member {id} is kept out of the cluster: it runs etcd or an older ringd, which cannot enforce quotas. Run \
             this release of ringd there, remove the member, or delete all quotas."
        );
    }
    let quotas = selection.apply(response.quotas);
    let text = table(&quotas).unwrap_or_else(|| "No quotas".to_string());
    Ok((text, json!({ "quotas": json(&quotas), "unsupported_members": members })))
}

/// The keys whose quotas are shown. A member selects only by a plain prefix, so a pattern is applied to its response.
pub(crate) struct Selection<'a> {
    /// The prefix, or what precedes the pattern's first `*`.
    pub head: Bytes,
    pub pattern: Option<&'a [u8]>,
    /// The most prefixes, apart from the fullest of each quota; 0 is all that a member sends.
    pub limit: u32,
}

impl Selection<'_> {
    pub(super) fn request(&self, linearizable: bool) -> QuotaListRequest {
        QuotaListRequest {
            prefix: self.head.clone(),
            limit: if self.pattern.is_some() { 0 } else { self.limit },
            linearizable,
        }
    }

    /// Keeps the quotas and the prefixes that may limit the selected keys.
    pub(super) fn apply(&self, mut quotas: Vec<QuotaStatus>) -> Vec<QuotaStatus> {
        let own_prefix = |status: &QuotaStatus| status.quota.clone().unwrap_or_default().prefix;
        let Some(pattern) = self.pattern else {
            let is_below = |quota: Pattern| quota.head().starts_with(&self.head);
            quotas.retain(|status| status.prefixes > 0 || Pattern::parse(&own_prefix(status)).is_ok_and(is_below));
            return quotas;
        };
        quotas.retain(|status| overlaps(pattern, &own_prefix(status), |level| level == b"*/"));
        let mut ranking = Vec::new();
        for (position, status) in quotas.iter_mut().enumerate() {
            // The prefixes that the member has left out may match, so they stay in the count.
            let listed = status.fullest.len();
            status
                .fullest
                .retain(|usage| overlaps(pattern, &usage.prefix, |_| false));
            status.prefixes = status.prefixes.saturating_sub((listed - status.fullest.len()) as u64);
            let quota = status.quota.clone().unwrap_or_default();
            ranking.extend(status.fullest.iter().map(|usage| (fullness(&quota, usage), position)));
        }
        ranking.sort_by(|one, other| other.0.total_cmp(&one.0));
        for (_, position) in ranking.iter().skip(self.limit as usize).filter(|_| self.limit > 0) {
            let fullest = &mut quotas[*position].fullest;
            fullest.truncate((fullest.len() - 1).max(1));
        }
        quotas
    }
}

/// The used share of the tighter limit.
fn fullness(quota: &pb::Quota, usage: &QuotaPrefixUsage) -> f64 {
    let share = |used: u64, max: u64| if max == 0 { 0.0 } else { used as f64 / max as f64 };
    share(usage.bytes, quota.max_bytes).max(share(usage.keys, quota.max_keys))
}

/// A size in powers of 1024, the units in which quotas are usually set.
fn size(bytes: u64) -> String {
    let power = bytes.max(1).ilog(1024);
    let unit = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize];
    let number = format!("{:.1}", bytes as f64 / 1024f64.powi(power as i32));
    format!("{} {unit}", number.trim_end_matches(".0"))
}

fn row(name: String, quota: &pb::Quota, usage: Option<&QuotaPrefixUsage>) -> Vec<String> {
    let none = || "-".to_string();
    let limit = |max: u64, format: fn(u64) -> String| if max == 0 { none() } else { format(max) };
    vec![
        name,
        usage.map_or_else(none, |usage| size(usage.bytes)),
        limit(quota.max_bytes, size),
        usage.map_or_else(none, |usage| usage.keys.to_string()),
        limit(quota.max_keys, |keys| keys.to_string()),
        usage.map_or_else(none, |usage| format!("{:.1}%", 100.0 * fullness(quota, usage))),
    ]
}

/// One line for each quota, and below a quota with a `*` one for each listed match. `None` without quotas.
pub(super) fn table(quotas: &[QuotaStatus]) -> Option<String> {
    let titles = ["QUOTA", "BYTES", "MAX BYTES", "KEYS", "MAX KEYS", "USED"];
    let mut rows = vec![titles.map(String::from).to_vec()];
    let mut omitted = 0;
    for status in quotas {
        let quota = status.quota.clone().unwrap_or_default();
        let has_wildcard = quota.prefix.contains(&b'*');
        let own = status.fullest.first().filter(|_| !has_wildcard);
        rows.push(row(printable(&quota.prefix), &quota, own));
        let matches = status.fullest.iter().filter(|_| has_wildcard);
        rows.extend(matches.map(|usage| row(format!("  {}", printable(&usage.prefix)), &quota, Some(usage))));
        omitted += status.prefixes.saturating_sub(status.fullest.len() as u64);
    }
    let mut lines = align(&rows, None);
    lines.extend(
        (omitted > 0).then(|| format!("Emptier prefixes not shown: {omitted}. Name a prefix or raise --limit.")),
    );
    (!quotas.is_empty()).then(|| lines.join("\n"))
}

fn limits_json(quota: &pb::Quota) -> Value {
    json!({
        "quota": printable(&quota.prefix),
        "max_bytes": (quota.max_bytes > 0).then_some(quota.max_bytes),
        "max_keys": (quota.max_keys > 0).then_some(quota.max_keys),
    })
}

pub(super) fn json(quotas: &[QuotaStatus]) -> Value {
    let usage = |usage: &QuotaPrefixUsage| {
        let prefix = printable(&usage.prefix);
        json!({ "prefix": prefix, "bytes": usage.bytes, "keys": usage.keys })
    };
    let status = |status: &QuotaStatus| {
        let mut object = limits_json(&status.quota.clone().unwrap_or_default());
        object["prefixes"] = status.prefixes.into();
        object["fullest"] = status.fullest.iter().map(usage).collect();
        object
    };
    quotas.iter().map(status).collect()
}
