//! What is wrong with settings whose texts are of the right kind: all of it, so that a person hears of it at once.

use super::browsers::Browsers;
use super::cluster;
use super::distributed_tracing::DistributedTracing;
use super::io_driver::IoDriver;
use super::log::Log;
use super::security::{Side, TlsSettings};
use super::texts::Texts;
use super::{
    ConfigError, WalWriter, auto_compaction, listened, memory_budget, progress_interval, unsigned, urls, values,
};
use std::time::Duration;

/// What looks at one setting.
type Check = fn(&Texts) -> Result<(), ConfigError>;

/// Ends the reading of texts: an error with all that is wrong if any is none of its kind.
pub fn finish(texts: &mut Texts) -> Result<(), ConfigError> {
    let mut found = texts.finish();
    texts.warnings.extend(Log::warning(texts));
    if !found.is_empty() {
        // Nobody wants to hear of the rest at the next start.
        found.extend(problems(texts));
    }
    ConfigError::of_all(&found)
}

/// What is wrong with single settings whose texts are of the right kind, and with some beside others.
pub fn problems(texts: &Texts) -> Vec<String> {
    let mut problems = relations(texts);
    let checks: [Check; 16] = [
        |texts| Log::from_texts(texts).map(drop),
        |texts| match texts.get("auto-compaction-mode") {
            "periodic" | "revision" => auto_compaction(texts).map(drop),
            _ => Ok(()),
        },
        |texts| progress_interval(texts).map(drop),
        |texts| memory_budget(texts.get("memory-budget")).map(drop),
        |texts| IoDriver::from_text(texts.get("io-driver")).map(drop),
        |texts| WalWriter::from_text(texts.get("wal-writer")).map(drop),
        |texts| DistributedTracing::from_texts(texts).map(drop),
        |texts| cluster::exists(texts).map(drop),
        |texts| listened(texts, "listen-client-urls").map(drop),
        |texts| listened(texts, "listen-client-http-urls").map(drop),
        |texts| listened(texts, "listen-metrics-urls").map(drop),
        |texts| listened(texts, "listen-peer-urls").map(drop),
        |texts| urls(texts, "advertise-client-urls").map(drop),
        |texts| Browsers::from_texts(texts).map(drop),
        |texts| TlsSettings::from_texts(texts, Side::Clients).map(drop),
        |texts| TlsSettings::from_texts(texts, Side::Peers).map(drop),
    ];
    let found = checks.iter().filter_map(|check| check(texts).err());
    problems.extend(found.map(|problem| problem.to_string()));
    problems
}

/// The rules that etcd checks, and how they are broken.
fn relations(texts: &Texts) -> Vec<String> {
    let mut problems = Vec::new();
    let mut check = |is_fine: bool, problem: &dyn Fn() -> String| {
        if !is_fine {
            problems.push(problem());
        }
    };
    let number = |name| unsigned(texts, name).unwrap_or_default();
    let is_told = !texts.is_set("listen-client-urls") || texts.is_set("advertise-client-urls") || texts.is_of_file;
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
        let text = texts.get(name);
        check(allowed.contains(&text), &|| {
            format!("--{name}: {text:?} is none of {}", allowed.join(", "))
        });
    }
    let time = texts.get("compact-hash-check-time");
    check(values::duration(time) != Ok(Duration::ZERO), &|| {
        format!("--compact-hash-check-time must be >0 (set to {time})")
    });
    for name in ["max-txn-ops", "max-request-bytes"] {
        check(number(name) > 0, &|| format!("--{name} must be above 0"));
    }
    problems
}
