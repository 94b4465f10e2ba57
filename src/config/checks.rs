//! What is wrong with settings whose texts are of the right kind: all of it, so that a person hears of it at once.

use super::cluster;
use super::distributed_tracing::DistributedTracing;
use super::http_access::HttpAccess;
use super::io_driver::IoDriver;
use super::log::Log;
use super::raw::RawConfig;
use super::security::{Side, TlsSettings};
use super::{
    ConfigError, WalWriter, auto_compaction, listened, memory_budget, progress_interval, unsigned, urls, values,
};
use std::time::Duration;

/// What looks at one setting.
type Check = fn(&RawConfig) -> Result<(), ConfigError>;

/// Ends the reading of texts: an error with all that is wrong if any is none of its kind.
pub fn finish(raw: &mut RawConfig) -> Result<(), ConfigError> {
    let mut found = raw.finish();
    raw.warnings.extend(Log::warning(raw));
    if !found.is_empty() {
        // Nobody wants to hear of the rest at the next start.
        found.extend(problems(raw));
    }
    ConfigError::of_all(&found)
}

/// What is wrong with single settings whose texts are of the right kind, and with some beside others.
pub fn problems(raw: &RawConfig) -> Vec<String> {
    let mut problems = relations(raw);
    let checks: [Check; 16] = [
        |raw| Log::from_raw(raw).map(drop),
        |raw| match raw.get("auto-compaction-mode") {
            "periodic" | "revision" => auto_compaction(raw).map(drop),
            _ => Ok(()),
        },
        |raw| progress_interval(raw).map(drop),
        |raw| memory_budget(raw.get("memory-budget")).map(drop),
        |raw| IoDriver::from_text(raw.get("io-driver")).map(drop),
        |raw| WalWriter::from_text(raw.get("wal-writer")).map(drop),
        |raw| DistributedTracing::from_raw(raw).map(drop),
        |raw| cluster::exists(raw).map(drop),
        |raw| listened(raw, "listen-client-urls").map(drop),
        |raw| listened(raw, "listen-client-http-urls").map(drop),
        |raw| listened(raw, "listen-metrics-urls").map(drop),
        |raw| listened(raw, "listen-peer-urls").map(drop),
        |raw| urls(raw, "advertise-client-urls").map(drop),
        |raw| HttpAccess::from_raw(raw).map(drop),
        |raw| TlsSettings::from_raw(raw, Side::Clients).map(drop),
        |raw| TlsSettings::from_raw(raw, Side::Peers).map(drop),
    ];
    let found = checks.iter().filter_map(|check| check(raw).err());
    problems.extend(found.map(|problem| problem.to_string()));
    problems
}

/// The rules that etcd checks, and how they are broken.
fn relations(raw: &RawConfig) -> Vec<String> {
    let mut problems = Vec::new();
    let mut check = |is_fine: bool, problem: &dyn Fn() -> String| {
        if !is_fine {
            problems.push(problem());
        }
    };
    let number = |name| unsigned(raw, name).unwrap_or_default();
    let is_told = !raw.is_set("listen-client-urls") || raw.is_set("advertise-client-urls") || raw.is_of_file;
    check(is_told, &|| {
        "--advertise-client-urls is required when --listen-client-urls is set explicitly".to_string()
    });
    let (heartbeat, election) = (number("heartbeat-interval"), number("election-timeout"));
    check(heartbeat > 0, &|| {
        "--heartbeat-interval must be >0 (set to 0ms)".to_string()
    });
    check(election > 0, &|| {
        "--election-timeout must be >0 (set to 0ms)".to_string()
    });
    check(election == 0 || heartbeat.saturating_mul(5) <= election, &|| {
        format!("--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]")
    });
    check(election <= 50_000, &|| {
        format!("--election-timeout[{election}ms] is too long, and should be set less than 50000ms")
    });
    for (name, allowed) in [
        ("log-format", &["json", "console"][..]),
        ("auto-compaction-mode", &["periodic", "revision"][..]),
    ] {
        let text = raw.get(name);
        check(allowed.contains(&text), &|| {
            format!("--{name}: {text:?} is none of {}", allowed.join(", "))
        });
    }
    let time = raw.get("compact-hash-check-time");
    check(values::duration(time) != Ok(Duration::ZERO), &|| {
        format!("--compact-hash-check-time must be >0 (set to {time})")
    });
    for name in ["max-txn-ops", "max-request-bytes"] {
        check(number(name) > 0, &|| format!("--{name} must be above 0"));
    }
    problems
}
