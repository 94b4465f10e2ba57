//! Formats log lines like etcd's logger (zap), because operators and tools depend on that format.
//!
//! JSON: one object per line, with `level`, `ts`, `caller` and `msg` first, then the event's fields. Console: the same
//! parts separated by tabs, with the fields as an object at the end. Times are in UTC. An event is always one line of
//! printable characters, whatever text clients and peers supply.

pub use super::log_outputs::{flush, print_error};

use super::log_outputs::{LogOutputOpenError, LogWriters};
use ringd_config::log::{LogConfig, LogLevel};
use ringd_config::{Config, ETCD_VERSION};
use ringd_log_core::budget::MemoryBudget;
use ringd_memory::pool::Class;
use ringd_reactor::roles::ThreadPlacements;
use ringd_rpc::http::date::timestamp;
use std::fmt::{self, Write};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// The `target` of an error that ends the process. It is logged at zap's level `fatal`, which `tracing` lacks.
pub const FATAL: &str = "fatal";

/// Installs the global logger. Call it once, and [`flush`] before the process exits.
pub fn start(log: &LogConfig) -> Result<(), LogOutputOpenError> {
    let level = match log.level {
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
    };
    let outputs = LogWriters::open(log)?;
    #[cfg(feature = "testing")]
    crate::test_control::start().expect("a thread for the test");
    // The library would print its own errors directly to standard error, which may block.
    tracing_subscriber::fmt()
        .log_internal_errors(false)
        .with_max_level(level)
        .with_writer(outputs)
        .event_format(LogFormat { json: log.is_json })
        .init();
    Ok(())
}

/// Logs the configuration with etcd's message and field names.
pub(super) fn log_configuration(config: &Config) {
    let list = |urls: &[ringd_config::values::Url]| {
        let texts: Vec<&str> = urls.iter().map(|url| url.text.as_str()).collect();
        texts.join(",")
    };
    tracing::info!(
        "etcd-version" = ETCD_VERSION,
        "ringd-version" = env!("CARGO_PKG_VERSION"),
        name = config.member.name,
        "data-dir" = %config.directories.data.display(),
        "wal-dir" = %config.directories.wal.display(),
        "heartbeat-interval" = ?config.raft.heartbeat_interval,
        "election-timeout" = ?config.raft.election_timeout,
        "max-wals" = config.storage.max_wals,
        "snapshot-catchup-entries" = config.storage.catchup_entries,
        "initial-advertise-peer-urls" = config.member.advertise_peer_urls.join(","),
        "listen-peer-urls" = list(&config.listeners.peer_urls),
        "advertise-client-urls" = config.member.advertise_client_urls.join(","),
        "listen-client-urls" = list(&config.listeners.client_urls),
        "listen-client-http-urls" = list(&config.listeners.client_http_urls),
        "listen-metrics-urls" = list(&config.listeners.metrics_urls),
        "initial-cluster-token" = config.bootstrap.cluster_token,
        "quota-backend-bytes" = config.storage.quota_reported,
        "max-request-bytes" = config.api.max_request_bytes,
        "max-txn-ops" = config.api.max_txn_operations,
        "max-concurrent-streams" = config.connections.max_concurrent_streams,
        "pre-vote" = config.raft.pre_vote,
        "unsafe-no-fsync" = config.storage.unsafe_no_fsync,
        "v2-deprecation" = "write-only",
        cores = config.resources.cores,
        "memory-budget" = config.resources.memory_budget,
        "starting an etcd server"
    );
}

/// Logs the actual CPU assignment and the most bytes that each use of the memory budget can get.
pub(super) fn log_resources(roles: &ThreadPlacements, budget: &MemoryBudget) {
    let log_core = &budget.log_core;
    let serving: Vec<_> = roles.serve.iter().map(|role| role.cpus.cpus()).collect();
    tracing::info!(
        cores = roles.cores(),
        "log-cpus" = ?roles.log.cpus.cpus(),
        "serve-cpus" = ?serving,
        "memory-budget" = budget.total,
        "event-window" = log_core.window,
        "not-stored-yet" = 2 * log_core.unstored_max,
        index = log_core.index_max,
        "page-caches" = budget.page_caches,
        "resident-pages" = budget.ceiling(Class::Caches),
        dictionaries = budget.dictionaries,
        "watch-keys" = budget.ceiling(Class::WatchKeys),
        "log-core-page-caches" = 2 * log_core.cache,
        proposals = log_core.pending_max,
        answers = budget.ceiling(Class::Responses),
        requests = budget.ceiling(Class::Requests),
        "long-reads" = budget.ceiling(Class::Reads),
        "assigned CPUs and memory budget"
    );
}

/// The log line format.
struct LogFormat {
    json: bool,
}

impl<S, N> FormatEvent<S, N> for LogFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _context: &FmtContext<'_, S, N>, writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut fields = LogEventFields {
            separators: if self.json { (",", ":") } else { (", ", ": ") },
            ..Default::default()
        };
        event.record(&mut fields);
        self.write(writer, now, event, &fields)
    }
}

impl LogFormat {
    fn write(&self, mut out: Writer<'_>, now: Duration, event: &Event<'_>, fields: &LogEventFields) -> fmt::Result {
        let metadata = event.metadata();
        let level = match *metadata.level() {
            Level::ERROR if metadata.target() == FATAL => "fatal",
            Level::ERROR => "error",
            Level::WARN => "warn",
            Level::INFO => "info",
            Level::DEBUG | Level::TRACE => "debug",
        };
        let time = timestamp(now);
        let caller = format!("{}:{}", short_path(metadata.file()), metadata.line().unwrap_or(0));
        let LogEventFields { message, members, .. } = fields;
        if self.json {
            let caller = quoted(&caller);
            let message = quoted(message);
            write!(
                out,
                r#"{{"level":"{level}","ts":"{time}","caller":{caller},"msg":{message}"#
            )?;
            if !members.is_empty() {
                write!(out, ",{members}")?;
            }
            return writeln!(out, "}}");
        }
        write!(out, "{time}\t{level}\t{caller}\t")?;
        write_escaped(&mut out, message)?;
        if !members.is_empty() {
            write!(out, "\t{{{members}}}")?;
        }
        writeln!(out)
    }
}

/// The last two components of a source path.
fn short_path(file: Option<&str>) -> &str {
    let file = file.unwrap_or("ringd");
    let start = file.rmatch_indices('/').nth(1).map_or(0, |(at, _)| at + 1);
    &file[start..]
}

fn quoted(text: &str) -> String {
    let json = serde_json::Value::from(text).to_string();
    if !json.contains(is_unprintable) {
        return json;
    }
    let mut quoted = String::with_capacity(json.len() + 16);
    // Writing to a `String` cannot fail.
    let _ = write_escaped(&mut quoted, &json);
    quoted
}

/// Whether a character can break a line, move a terminal's cursor or change the text direction. JSON requires escaping
/// only some of these.
fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes `text` with unprintable characters as JSON escapes.
fn write_escaped(out: &mut impl Write, text: &str) -> fmt::Result {
    text.chars().try_for_each(|c| match is_unprintable(c) {
        true => write!(out, "\\u{:04x}", u32::from(c)),
        false => out.write_char(c),
    })
}

/// The formatted fields of an event.
#[derive(Default)]
struct LogEventFields {
    message: String,
    /// The members of a JSON object, without the braces.
    members: String,
    /// The separators between JSON members, and between a name and its value.
    separators: (&'static str, &'static str),
}

impl LogEventFields {
    fn push(&mut self, field: &Field, value: impl fmt::Display) {
        let (between, colon) = self.separators;
        if !self.members.is_empty() {
            self.members.push_str(between);
        }
        // Writing to a `String` cannot fail.
        let _ = write!(self.members, "{}{colon}{value}", quoted(field.name()));
    }

    fn push_text(&mut self, field: &Field, text: &str) {
        if field.name() == "message" {
            self.message = text.to_string();
        } else {
            self.push(field, quoted(text));
        }
    }
}

impl Visit for LogEventFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.push_text(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.push_text(field, value);
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.push_text(field, &value.to_string());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, value);
    }

    fn record_i128(&mut self, field: &Field, value: i128) {
        self.push(field, value);
    }

    fn record_u128(&mut self, field: &Field, value: u128) {
        self.push(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        if value.is_finite() {
            self.push(field, value);
        } else {
            self.push_text(field, &value.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines that `act` logs.
    fn logged(json: bool, act: impl FnOnce()) -> Vec<String> {
        let text = ringd_log_core::logged::logged_as(LogFormat { json }, act);
        text.lines().map(str::to_string).collect()
    }

    #[test]
    fn json_lines_start_with_etcd_keys() {
        let error = std::io::Error::other("no \"luck\"\n");
        let lines = logged(true, || {
            tracing::info!("ready");
            tracing::warn!(
                number = -3,
                many = 7u64,
                yes = true,
                half = 0.5,
                odd = f64::NAN,
                text = "tab\tquote\"",
                shown = %"a\\b",
                debugged = ?Duration::from_millis(100),
                error = &error as &dyn std::error::Error,
                "snapshot-catchup-entries" = 1000,
                "two\nlines {}", 1
            );
            tracing::trace!(x = 1);
        });
        let time = r#""ts":""#;
        assert!(
            lines[0].starts_with(&format!(r#"{{"level":"info",{time}"#)),
            "{}",
            lines[0]
        );
        assert!(lines[0].ends_with(r#","msg":"ready"}"#), "{}", lines[0]);
        assert!(lines[0].contains(r#"Z","caller":"server/logging.rs:"#), "{}", lines[0]);
        let start = lines[1].find(r#""msg""#).unwrap();
        assert_eq!(
            &lines[1][start..],
            concat!(
                r#""msg":"two\nlines 1","number":-3,"many":7,"yes":true,"half":0.5,"odd":"NaN","text":"tab\tquote\"","#,
                r#""shown":"a\\b","debugged":"100ms","error":"no \"luck\"\n","snapshot-catchup-entries":1000}"#
            )
        );
        assert!(lines[1].starts_with(r#"{"level":"warn","#));
        assert!(lines[2].contains(r#""level":"debug""#) && lines[2].ends_with(r#""msg":"","x":1}"#));
        for line in &lines {
            let object: serde_json::Value = serde_json::from_str(line).unwrap();
            assert!(object["ts"].is_string() && object["caller"].is_string());
        }
    }

    #[test]
    fn console_lines_are_tab_separated() {
        let lines = logged(false, || {
            tracing::error!(file = "a", line = 7, "it broke");
            tracing::info!("fine");
        });
        let columns: Vec<&str> = lines[0].split('\t').collect();
        assert_eq!(columns[1], "error");
        assert!(columns[0].ends_with('Z') && columns[2].starts_with("server/logging.rs:"));
        assert_eq!(columns[3..], ["it broke", r#"{"file": "a", "line": 7}"#]);
        assert_eq!(lines[1].split('\t').count(), 4);
    }

    #[test]
    fn unprintable_characters_are_escaped() {
        let text = "a\n\r\x1b[31m\x7f\u{85}\u{2028}\u{202e}é";
        for json in [true, false] {
            let lines = logged(json, || tracing::warn!(from = text, "{text}"));
            assert_eq!(lines.len(), 1);
            assert!(!lines[0].replace('\t', "").contains(is_unprintable), "{lines:?}");
            assert_eq!(lines[0].matches('é').count(), 2);
            let fields = lines[0].split('\t').next_back().unwrap();
            let object: serde_json::Value = serde_json::from_str(fields).unwrap();
            assert_eq!(object["from"], text);
        }
    }

    #[test]
    fn timestamps_and_callers_are_formatted_like_zap() {
        let table = [
            (1_796_024_534_541_411_999, "2026-11-30T07:42:14.541411Z"),
            (1_796_024_534_541_400_000, "2026-11-30T07:42:14.541400Z"),
            (1_796_024_534_000_000_999, "2026-11-30T07:42:14.000000Z"),
        ];
        for (ns, expected) in table {
            assert_eq!(timestamp(Duration::from_nanos(ns)), expected);
        }
        assert_eq!(short_path(Some("/a/b/src/server/mod.rs")), "server/mod.rs");
        assert_eq!(short_path(Some("src/main.rs")), "src/main.rs");
        assert_eq!(short_path(Some("main.rs")), "main.rs");
    }
}
