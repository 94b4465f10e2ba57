//! Validates flag values that are syntactically correct. Collects all problems, so that they are reported together.

use super::cluster;
use super::diagnostics::DiagnosticsConfig;
use super::distributed_tracing::DistributedTracing;
use super::flow::FlowConfig;
use super::http_access::BrowserAccessPolicy;
use super::io_driver::IoDriver;
use super::log::LogConfig;
use super::membership::MembershipConfig;
use super::raw::RawConfig;
use super::security::{TlsConnectionKind, TlsSettings};
use super::{ConfigError, auto_compaction, input, listen_urls, memory_budget, progress_interval, unsigned, urls};
use std::time::Duration;

/// Validates one setting.
type Check = fn(&RawConfig) -> Result<(), ConfigError>;

/// Completes flag parsing. If any value is malformed, returns an error that lists all problems.
pub(crate) fn finish(raw: &mut RawConfig) -> Result<(), ConfigError> {
    let mut found = raw.finish();
    raw.warnings.extend(LogConfig::warning(raw));
    if !found.is_empty() {
        // Report the other problems too, to save the operator another failed start.
        found.extend(problems(raw));
    }
    ConfigError::check_all(&found)
}

/// All problems with individual settings and with combinations of them.
pub(crate) fn problems(raw: &RawConfig) -> Vec<String> {
    let mut problems = relations(raw);
    let checks: [Check; _] = [
        |raw| LogConfig::from_raw(raw).map(drop),
        |raw| DiagnosticsConfig::from_raw(raw).map(drop),
        |raw| match raw.get("auto-compaction-mode") {
            "periodic" | "revision" => auto_compaction(raw).map(drop),
            _ => Ok(()),
        },
        |raw| progress_interval(raw).map(drop),
        |raw| FlowConfig::from_raw(raw).map(drop),
        |raw| memory_budget(raw.get("memory-budget")).map(drop),
        |raw| IoDriver::from_text(raw.get("io-driver")).map(drop),
        |raw| DistributedTracing::from_raw(raw).map(drop),
        |raw| cluster::exists(raw).map(drop),
        |raw| MembershipConfig::from_raw(raw).map(drop),
        |raw| listen_urls(raw, "listen-client-urls").map(drop),
        |raw| listen_urls(raw, "listen-client-http-urls").map(drop),
        |raw| listen_urls(raw, "listen-metrics-urls").map(drop),
        |raw| listen_urls(raw, "listen-peer-urls").map(drop),
        |raw| urls(raw, "advertise-client-urls").map(drop),
        |raw| BrowserAccessPolicy::from_raw(raw).map(drop),
        |raw| TlsSettings::from_raw(raw, TlsConnectionKind::Clients).map(drop),
        |raw| TlsSettings::from_raw(raw, TlsConnectionKind::Peers).map(drop),
    ];
    let found = checks.iter().filter_map(|check| check(raw).err());
    problems.extend(found.map(|problem| problem.to_string()));
    problems
}

/// Violations of the constraints on flag values that etcd checks.
fn relations(raw: &RawConfig) -> Vec<String> {
    let mut problems = Vec::new();
    let mut check = |is_valid: bool, problem: &dyn Fn() -> String| {
        if !is_valid {
            problems.push(problem());
        }
    };
    let number = |name| unsigned(raw, name).unwrap_or_default();
    let is_advertised = !raw.is_set("listen-client-urls") || raw.is_set("advertise-client-urls") || raw.is_from_file;
    check(is_advertised, &|| {
        "--advertise-client-urls is required when --listen-client-urls is set explicitly".to_string()
    });
    let heartbeat = number("heartbeat-interval");
    let election = number("election-timeout");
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
            format!("--{name}: {text:?} is not one of {}", allowed.join(", "))
        });
    }
    let time = raw.get("compact-hash-check-time");
    check(input::duration(time) != Ok(Duration::ZERO), &|| {
        format!("--compact-hash-check-time must be >0 (set to {time})")
    });
    check(number("max-request-bytes") > 0, &|| {
        "--max-request-bytes must be above 0".to_string()
    });
    problems
}
