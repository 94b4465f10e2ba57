//! Reads a member's resident memory from its `/metrics` endpoint.

use ringctl_online::connect::Connector;
use ringctl_online::http::Origin;
use std::io;
use std::time::Duration;

pub(super) const METRIC: &str = "process_resident_memory_bytes";
const TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the first endpoint's resident memory. The error is the line that etcdctl prints.
pub(super) async fn resident_bytes(connector: &Connector) -> Result<f64, String> {
    let fetched = tokio::time::timeout(TIMEOUT, fetch(connector)).await;
    let value = fetched.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let value = value.map_err(|error| format!("fetch error: {error}"))?;
    let value = value.ok_or_else(|| format!("could not find: {METRIC}"))?;
    value.trim().parse().map_err(|error| format!("parse error: {error}"))
}

async fn fetch(connector: &Connector) -> io::Result<Option<String>> {
    let endpoint = connector.endpoints.first().map_or("", String::as_str);
    let metrics = Origin::of(endpoint, connector).get(connector, "/metrics").await?.body;
    Ok(metrics
        .lines()
        .find_map(|line| line.strip_prefix(METRIC))
        .map(str::to_string))
}
