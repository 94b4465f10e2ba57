//! A member's reads, watches and CPU use, which its WAL lacks, from two scrapes of its metrics.

use ringctl_online::metrics::Scrape;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct Traffic {
    pub reads_per_second: f64,
    pub renewals_per_second: f64,
    pub watches: u64,
    /// The events that the member sent for each change of a key.
    pub events_per_change: f64,
    /// In percent of one core.
    pub cpu_percent: f64,
    pub is_leader: bool,
}

impl Traffic {
    /// `None` if the member has restarted in between, which resets its counters.
    pub(super) fn between(first: &Scrape, second: &Scrape) -> Option<Traffic> {
        const CPU: &str = "process_cpu_seconds_total";
        let seconds = second.sent - first.sent;
        if seconds <= 0.0 || second.value(CPU) < first.value(CPU) {
            return None;
        }
        let increase = |name| second.increase(name, Some(first));
        // Every call has at least one message, and a stream of renewals has one for each.
        let rate = |methods: &[&str]| {
            let messages = |scrape: &Scrape| {
                let series = scrape.series("grpc_server_msg_received_total").iter();
                let selected = series.filter(|series| {
                    let method = series.label("grpc_method");
                    method.is_some_and(|method| methods.contains(&method.as_str()))
                });
                selected.map(|series| series.value).sum::<f64>()
            };
            (messages(second) - messages(first)).max(0.0) / seconds
        };
        let changes = increase("etcd_mvcc_put_total") + increase("etcd_mvcc_delete_total");
        Some(Traffic {
            reads_per_second: rate(&["Range", "RangeStream"]),
            renewals_per_second: rate(&["LeaseKeepAlive"]),
            watches: second.value("etcd_debugging_mvcc_watcher_total").unwrap_or(0.0) as u64,
            events_per_change: increase("etcd_debugging_mvcc_events_total") / changes.max(1.0),
            cpu_percent: 100.0 * increase(CPU) / seconds,
            is_leader: second.value("etcd_server_is_leader") == Some(1.0),
        })
    }
}
