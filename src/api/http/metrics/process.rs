//! Process metrics, with the names of Prometheus' Go client.

use super::put_numbers;
use crate::counters::Registry;
use ringd_metrics::MetricType::{Counter, Gauge};
use ringd_metrics::{MetricsText, ProcessStats};
use std::sync::atomic::{AtomicU64, Ordering};

/// The log lines that an output did not take. The logger starts before there is a registry.
pub static DROPPED_LOG_LINES: AtomicU64 = AtomicU64::new(0);

/// All series about the process and about scrapes.
pub(super) fn put(text: &mut MetricsText, registry: &Registry) {
    let process = ProcessStats::read();
    let descriptors = process.descriptors as f64;
    let limit = process.descriptors_max;
    let resident = process.resident_bytes as f64;
    let address_space = process.virtual_bytes as f64;
    let received = process.network_received_bytes;
    let sent = process.network_sent_bytes;
    put_numbers(
        text,
        &[
            ("os_fd_limit", Gauge, "The file descriptor limit.", limit),
            ("os_fd_used", Gauge, "The number of used file descriptors.", descriptors),
            (
                "process_cpu_seconds_total",
                Counter,
                "Total user and system CPU time spent in seconds.",
                process.cpu_s,
            ),
            (
                "process_max_fds",
                Gauge,
                "Maximum number of open file descriptors.",
                limit,
            ),
            (
                // This metric and the one for sent bytes count all IP traffic of the network namespace.
                "process_network_receive_bytes_total",
                Counter,
                "Number of bytes received by the process over the network.",
                received as f64,
            ),
            (
                "process_network_transmit_bytes_total",
                Counter,
                "Number of bytes sent by the process over the network.",
                sent as f64,
            ),
            (
                "process_open_fds",
                Gauge,
                "Number of open file descriptors.",
                descriptors,
            ),
            (
                "process_resident_memory_bytes",
                Gauge,
                "Resident memory size in bytes.",
                resident,
            ),
            (
                "process_start_time_seconds",
                Gauge,
                "Start time of the process since unix epoch in seconds.",
                process.started_s,
            ),
            (
                "process_virtual_memory_bytes",
                Gauge,
                "Virtual memory size in bytes.",
                address_space,
            ),
            (
                "process_virtual_memory_max_bytes",
                Gauge,
                "Maximum amount of virtual memory available in bytes.",
                process.virtual_max_bytes,
            ),
        ],
    );
    put_dropped_log_lines(text);
    put_scrapes(text, registry);
}

fn put_dropped_log_lines(text: &mut MetricsText) {
    let help = "Log lines that were dropped because their output was too slow or failed.";
    let dropped = DROPPED_LOG_LINES.load(Ordering::Relaxed) as f64;
    put_numbers(text, &[("ringd_log_lines_dropped_total", Counter, help, dropped)]);
}

fn put_scrapes(text: &mut MetricsText, registry: &Registry) {
    let name = "promhttp_metric_handler_requests_in_flight";
    put_numbers(text, &[(name, Gauge, "Current number of scrapes being served.", 1.0)]);
    let help = "Total number of scrapes by HTTP status code.";
    text.family("promhttp_metric_handler_requests_total", Counter, help);
    let scrapes = registry.sum(|core| &core.scrapes) as f64;
    for (code, count) in [("200", scrapes), ("500", 0.0), ("503", 0.0)] {
        text.series(&[("code", code)], count);
    }
}
