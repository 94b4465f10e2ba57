//! The metrics of TLS handshakes, and of the certificates of connected clients.

use crate::core::settings::MetricsSources;
use ringd_metrics::MetricType::{Counter, Gauge};
use ringd_metrics::MetricsText;
use ringd_tls::{ConnectedClient, RefusalReason};

/// Omits the series of connected clients if the files with which they are verified could not be read in time.
pub(super) fn put(text: &mut MetricsText, sources: &MetricsSources, clients: Option<&[ConnectedClient]>) {
    let help = "TLS handshakes that failed, on the client and metrics ports or on the peer port.";
    text.family("ringd_tls_refused_handshakes_total", Counter, help);
    for (port, context) in [("client", &sources.client_tls), ("peer", &sources.peer_tls)] {
        for reason in RefusalReason::ALL {
            let count = context.refusal_count(reason) as f64;
            text.series(&[("port", port), ("reason", reason.name())], count);
        }
    }
    let Some(clients) = clients else { return };
    let expiries = clients.iter().filter_map(|client| client.admission.as_ref().ok());
    let earliest = expiries.min().map_or(f64::INFINITY, |expiry| *expiry as f64);
    let help = "When the first certificate of a connected client, or one of its CAs, expires; +Inf without any.";
    text.single("ringd_tls_client_expiry_timestamp_seconds", Gauge, help, earliest);
    let inadmissible = clients.iter().filter(|client| client.admission.is_err()).count();
    let help = "Connected clients whose next connection would be refused, counted by host and certificate.";
    text.single("ringd_tls_inadmissible_clients", Gauge, help, inadmissible as f64);
}
