//! Load accounting: calls, bytes and latency by method, prefix and client.
//!
//! A `Load` call sends a [`LoadMeasurementRequest`] to every serve core. Each then fills tables of its own for the
//! requested time, and returns them. So threads share nothing while they count, and count nothing while no measurement
//! runs. The per-prefix metrics are fed from the same samples, permanently.

use super::sampler::CallSampler;
use crate::core::call::table::{CallState, address_text};
use crate::counters::{PREFIX_METHODS, PerCoreKeyPrefixMetrics};
use crate::limits::diagnostics::{LOAD_ROWS_MAX, USER_NAME_BYTES_MAX};
use crate::method::Method;
use bytes::Bytes;
use ringd_flow::WaitReason;
use ringd_keys::{prefixes, truncated};
use ringd_log_core::limits::LOAD_MEASUREMENTS_MAX;
use ringd_metrics::{HeavyHitters, WeightedTableRow};
use ringd_proto::ringdpb::{LaggingWatch, LoadRow, LoadWait};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::mpsc::Receiver;
use std::sync::{OnceLock, Weak};
use std::time::Duration;

/// Load accounting counts every call of at least this size. Such calls are rare, and sampling would miss them.
const UNSAMPLED_BYTES: usize = 32 << 10;
/// Load accounting counts every call of at least this latency, for the same reason.
const UNSAMPLED_LATENCY: Duration = Duration::from_millis(100);

/// The totals in one row of a load measurement; see [`LoadRow`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CallLoadTotals {
    pub calls: u64,
    pub errors: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub timed_calls: u64,
    pub latency_sum_us: u64,
    pub latency_max_us: u64,
    /// The sum of the waits, by `WaitReason`.
    pub waits_us: [u64; WaitReason::NAMES.len()],
}

impl CallLoadTotals {
    fn add(&mut self, other: &CallLoadTotals) {
        self.calls += other.calls;
        self.errors += other.errors;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
        self.timed_calls += other.timed_calls;
        self.latency_sum_us += other.latency_sum_us;
        self.latency_max_us = self.latency_max_us.max(other.latency_max_us);
        (self.waits_us.iter_mut().zip(other.waits_us)).for_each(|(sum, wait)| *sum += wait);
    }

    fn row(&self, name: &[u8], user: &[u8], other: bool) -> LoadRow {
        LoadRow {
            name: Bytes::copy_from_slice(name),
            user: Bytes::copy_from_slice(user),
            other,
            calls: self.calls,
            errors: self.errors,
            received_bytes: self.received_bytes,
            sent_bytes: self.sent_bytes,
            timed_calls: self.timed_calls,
            latency_sum_us: self.latency_sum_us,
            latency_max_us: self.latency_max_us,
            waits: (WaitReason::NAMES.into_iter().zip(self.waits_us))
                .filter(|(_, sum_us)| *sum_us > 0)
                .map(|(reason, sum_us)| LoadWait {
                    reason: reason.to_string(),
                    sum_us,
                })
                .collect(),
        }
    }
}

impl WeightedTableRow for CallLoadTotals {
    /// The load of this row as one number: a call counts as much as 1 KiB of traffic.
    fn weight(&self) -> u64 {
        (self.calls << 10) + self.received_bytes + self.sent_bytes
    }
}

/// A sampled call, with its load totals already multiplied by the number of calls that it stands for.
pub(super) struct SampledGrpcCall<'a> {
    method: Method,
    /// The main key of the request.
    key: Option<&'a [u8]>,
    address: Option<SocketAddr>,
    user: &'a [u8],
    totals: CallLoadTotals,
}

impl<'a> SampledGrpcCall<'a> {
    pub(super) fn new(state: &'a CallState, key: Option<&'a [u8]>, totals: CallLoadTotals) -> SampledGrpcCall<'a> {
        SampledGrpcCall {
            method: state.method,
            key,
            address: state.address,
            user: truncated(state.known_user().as_bytes(), USER_NAME_BYTES_MAX),
            totals,
        }
    }
}

/// Load totals by method, prefix or client. Evicted rows are summed in `other`, so that the table's total stays exact.
#[derive(Debug)]
pub struct CallTotalsTable {
    rows: HeavyHitters<CallLoadTotals>,
    other: CallLoadTotals,
}

impl Default for CallTotalsTable {
    fn default() -> CallTotalsTable {
        CallTotalsTable {
            rows: HeavyHitters::new(LOAD_ROWS_MAX),
            other: CallLoadTotals::default(),
        }
    }
}

impl CallTotalsTable {
    fn add(&mut self, name: &[u8], totals: &CallLoadTotals) {
        self.rows.reserve(1, |evicted| self.other.add(&evicted));
        self.rows.row(name).add(totals);
    }

    /// Adds another thread's load table to this one.
    pub(crate) fn merge(&mut self, table: &CallTotalsTable) {
        table.rows.iter().for_each(|(name, totals)| self.add(name, totals));
        self.other.add(&table.other);
    }

    /// The rows of a load table of methods or key prefixes.
    pub(crate) fn rows(&self) -> Vec<LoadRow> {
        self.with_other(self.rows.iter().map(|(name, totals)| totals.row(name, b"", false)))
    }

    /// The rows of a load table of clients, whose names are from [`encode_client`].
    pub(crate) fn client_rows(&self) -> Vec<LoadRow> {
        self.with_other(self.rows.iter().filter_map(|(name, totals)| {
            let (address, user) = decode_client(name)?;
            Some(totals.row(address.as_bytes(), user, false))
        }))
    }

    fn with_other(&self, rows: impl Iterator<Item = LoadRow>) -> Vec<LoadRow> {
        let other = (self.other != CallLoadTotals::default()).then(|| self.other.row(b"", b"", true));
        rows.chain(other).collect()
    }
}

/// Writes a client's name in a load table: its IPv6 or IPv4-mapped address, its port and its user. The address is zero
/// for a Unix socket, and the port is zero unless `by_port`. The name is binary, because formatting is slow.
fn encode_client(name: &mut Vec<u8>, address: Option<SocketAddr>, by_port: bool, user: &[u8]) {
    let ip = address.map_or(Ipv6Addr::UNSPECIFIED, |address| match address.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    });
    let port = address.filter(|_| by_port).map_or(0, |address| address.port());
    name.clear();
    name.extend_from_slice(&ip.octets());
    name.extend_from_slice(&port.to_be_bytes());
    name.extend_from_slice(user);
}

/// The formatted address and the user of a name from [`encode_client`].
fn decode_client(name: &[u8]) -> Option<(String, &[u8])> {
    let (ip, rest) = name.split_first_chunk::<16>()?;
    let (port, user) = rest.split_first_chunk()?;
    let address = match (Ipv6Addr::from(*ip), u16::from_be_bytes(*port)) {
        (Ipv6Addr::UNSPECIFIED, _) => address_text(None),
        (ip, 0) => ip.to_canonical().to_string(),
        (ip, port) => address_text(Some(SocketAddr::from((ip, port)))),
    };
    Some((address, user))
}

/// The result of a load measurement on one serve core.
#[derive(Debug, Default)]
pub struct PerCoreCallLoad {
    /// Totals by method name.
    pub methods: CallTotalsTable,
    /// Totals by the prefix of a call's main key.
    pub prefixes: CallTotalsTable,
    /// Totals by address and user.
    pub clients: CallTotalsTable,
    /// The watches that were furthest behind at the end of the load measurement.
    pub lagging_watches: Vec<LaggingWatch>,
}

/// Where a serve core puts the result of a load measurement: `None` if it already runs too many measurements.
pub(crate) type LoadReport = OnceLock<Option<PerCoreCallLoad>>;

/// Asks a serve core to measure the load of its calls.
#[derive(Debug)]
pub struct LoadMeasurementRequest {
    /// How long to measure.
    pub duration: Duration,
    /// The number of key path levels that make up a prefix.
    pub depth: usize,
    /// Whether clients are grouped by address and port instead of by address alone.
    pub by_port: bool,
    /// Where to put the result. Cannot be upgraded once the `Load` call has ended.
    pub report: Weak<LoadReport>,
}

/// The load accounting of one serve core.
#[derive(Default)]
pub(in crate::core) struct LoadAccounting {
    requests: Option<Receiver<LoadMeasurementRequest>>,
    measurements: Vec<(LoadMeasurementRequest, PerCoreCallLoad)>,
    metrics: Option<PerCoreKeyPrefixMetrics>,
    sampler: CallSampler,
    /// A reused buffer for the client name of each sampled call.
    client: Vec<u8>,
}

impl LoadAccounting {
    pub(crate) fn connect(
        &mut self,
        requests: Receiver<LoadMeasurementRequest>,
        metrics: Option<PerCoreKeyPrefixMetrics>,
    ) {
        (self.requests, self.metrics) = (Some(requests), metrics);
    }

    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        !self.measurements.is_empty() || self.metrics.is_some()
    }

    /// Adapts the sampling rates, and drops the load measurements whose `Load` calls have ended.
    pub(super) fn tick(&mut self, now: Duration) {
        self.sampler.tick(now);
        self.measurements
            .retain(|(request, _)| request.report.strong_count() > 0);
    }

    /// The next request for a load measurement, if any.
    pub(super) fn next_request(&mut self) -> Option<LoadMeasurementRequest> {
        self.requests.as_ref()?.try_recv().ok()
    }

    /// Starts a load measurement, or reports that too many are running. Returns whether it has started.
    pub(super) fn start(&mut self, request: LoadMeasurementRequest) -> bool {
        if self.measurements.len() < LOAD_MEASUREMENTS_MAX {
            self.measurements.push((request, PerCoreCallLoad::default()));
            return true;
        }
        if let Some(report) = request.report.upgrade() {
            report.get_or_init(|| None);
        }
        false
    }

    /// Ends the load measurement whose result goes to `report`.
    pub(super) fn finish(&mut self, report: &Weak<LoadReport>) -> Option<PerCoreCallLoad> {
        let mut requests = self.measurements.iter().map(|(request, _)| request);
        let position = requests.position(|request| request.report.ptr_eq(report))?;
        Some(self.measurements.swap_remove(position).1)
    }

    /// The sampling weight of a call, i.e. how many calls it stands for; `None` if it is not to be recorded.
    #[inline]
    pub(super) fn sample(&mut self, method: Method, bytes: usize, took: Duration) -> Option<u64> {
        if !self.is_active() {
            return None;
        }
        if bytes >= UNSAMPLED_BYTES || took >= UNSAMPLED_LATENCY {
            Some(1)
        } else {
            self.sampler.sample(method)
        }
    }

    /// Counts the bytes that a watch stream has sent.
    pub(super) fn record_watch_bytes(&mut self, state: &CallState, sent_bytes: u64) {
        let totals = CallLoadTotals {
            sent_bytes,
            ..CallLoadTotals::default()
        };
        self.record(&SampledGrpcCall::new(state, None, totals));
    }

    pub(super) fn record(&mut self, sample: &SampledGrpcCall<'_>) {
        let method = sample.method.name();
        let totals = &sample.totals;
        if let (Some(metrics), Some(key)) = (&mut self.metrics, sample.key)
            && let Some(position) = PREFIX_METHODS.iter().position(|name| *name == method)
        {
            let counters = metrics.counters(key, position, totals.errors == 0);
            counters.calls.add(totals.calls);
            counters.received_bytes.add(totals.received_bytes);
            counters.sent_bytes.add(totals.sent_bytes);
            counters.latency_us.add(totals.latency_sum_us);
        }
        for (request, load) in &mut self.measurements {
            load.methods.add(method.as_bytes(), totals);
            if let Some(key) = sample.key {
                let prefix = prefixes(key, 0, b'/').take(request.depth).last();
                load.prefixes.add(prefix.unwrap_or_default(), totals);
            }
            encode_client(&mut self.client, sample.address, request.by_port, sample.user);
            load.clients.add(&self.client, totals);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_names_are_decoded_for_every_kind_of_address() {
        for (address, by_port, expected) in [
            ("10.0.0.7:80", false, "10.0.0.7"),
            ("[::ffff:10.0.0.7]:80", true, "10.0.0.7:80"),
            ("[::1]:80", false, "::1"),
            ("[::1]:80", true, "[::1]:80"),
            ("", true, "unix"),
        ] {
            let mut name = Vec::new();
            encode_client(&mut name, address.parse().ok(), by_port, b"a b");
            assert_eq!(decode_client(&name), Some((expected.to_string(), &b"a b"[..])));
        }
    }
}
