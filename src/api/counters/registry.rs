//! The metrics of the serve cores. Each writes only its own, and can read those of all.

use super::clients::ClientVersions;
use ringd_flow::WaitReason;
use ringd_metrics::Cell;
use ringd_metrics::LatencyHistogram;
use ringd_metrics::{SharedHistogram, exponential};

/// gRPC's status codes, by number.
pub const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The metrics of one gRPC method.
#[derive(Debug, Default)]
pub struct MethodMetrics {
    /// Calls started.
    pub started: Cell,
    /// Messages received.
    pub received: Cell,
    /// Messages sent.
    pub sent: Cell,
    /// Calls completed, by status code.
    pub handled: [Cell; CODES.len()],
    /// Latency from request to response, for successful calls.
    pub succeeded: LatencyHistogram,
    /// Latency from request to response, for failed calls.
    pub failed: LatencyHistogram,
    /// Handling time of all calls. Only with `--metrics=extensive`.
    pub handling: Option<SharedHistogram>,
}

/// Prometheus' default bounds: 5 ms to 10 s.
static HANDLING_BOUNDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

impl MethodMetrics {
    fn new(extensive: bool) -> MethodMetrics {
        MethodMetrics {
            handling: extensive.then(|| SharedHistogram::new(&HANDLING_BOUNDS)),
            ..MethodMetrics::default()
        }
    }
}

/// etcd's bounds for watch send durations: 1 ms to 8.192 s.
static SEND_BOUNDS: [f64; 14] = exponential(0.001, 2.0);
/// etcd's histogram bounds for hash durations: 10 ms to 164 s.
static HASH_BOUNDS: [f64; 15] = exponential(0.01, 2.0);
/// etcd's histogram bounds for defragmentations and snapshots: up to 410 s and 655 s.
static DEFRAGMENT_BOUNDS: [f64; 13] = exponential(0.1, 2.0);
static SNAPSHOT_BOUNDS: [f64; 17] = exponential(0.01, 2.0);
/// etcd's histogram bounds for apply and Range durations: 100 µs to 52 s.
static RANGE_BOUNDS: [f64; 20] = exponential(0.0001, 2.0);

/// Send durations of watch responses.
#[derive(Debug)]
pub struct WatchSendDurations {
    /// Send durations of watch responses with events.
    pub events: SharedHistogram,
    /// Send durations of watch responses with events, divided by the number of events in the response.
    pub per_event: SharedHistogram,
    /// Send durations of responses to create and cancel requests, and of cancellations.
    pub control: SharedHistogram,
    /// Send durations of progress notifications.
    pub progress: SharedHistogram,
}

impl Default for WatchSendDurations {
    fn default() -> WatchSendDurations {
        let histogram = || SharedHistogram::new(&SEND_BOUNDS);
        WatchSendDurations {
            events: histogram(),
            per_event: histogram(),
            control: histogram(),
            progress: histogram(),
        }
    }
}

/// The usage and limit of one part of the memory budget, such as the page cache's, in bytes.
#[derive(Debug, Default)]
pub struct MemoryBudgetGauges {
    /// Bytes in use in this part of the memory budget.
    pub used: Cell,
    /// The byte limit of this part of the memory budget.
    pub limit: Cell,
}

/// The metrics of one serve core, aligned to avoid false sharing.
#[derive(Debug)]
#[repr(align(128))]
pub struct CoreMetrics {
    /// The metrics of each gRPC method, indexed by method number.
    pub methods: Box<[MethodMetrics]>,
    /// Bytes of gRPC messages received.
    pub received_bytes: Cell,
    /// Bytes of gRPC messages sent.
    pub sent_bytes: Cell,
    /// Range requests served by this thread.
    pub ranges: Cell,
    /// Read-only transactions with more than one operation.
    pub read_txns: Cell,
    /// Lease renewals that this thread handled itself, without a request to the log core.
    pub leases_renewed: Cell,
    /// Durations of failed and of successful Range requests.
    pub range_times: [SharedHistogram; 2],
    /// Times from commit until apply of failed and of successful proposals, indexed by method number.
    pub apply_times: Box<[[SharedHistogram; 2]]>,
    /// Durations of successful `Defragment` calls.
    pub defragment_times: SharedHistogram,
    /// Durations of successful `Snapshot` calls.
    pub snapshot_times: SharedHistogram,
    /// Proposals that failed, excluding rejected ones.
    pub proposals_failed: Cell,
    /// Reads and applies that exceeded `--warning-apply-duration`.
    pub slow: Cell,
    /// Waits of requests for their turn, by [`WaitReason`].
    pub waits: [SharedHistogram; WaitReason::NAMES.len()],
    /// Requests that exceeded a rate limit.
    pub rate_limited: Cell,
    /// Times that backpressure paused a connection.
    pub pauses: Cell,
    /// Durations of `HashKV`.
    pub hash_kv_times: SharedHistogram,
    /// Durations of `Hash`.
    pub hash_times: SharedHistogram,
    /// Long-running read requests in progress.
    pub long_reads: Cell,
    /// Requests by client API version.
    pub clients: ClientVersions,
    /// Open watch streams.
    pub watch_streams: Cell,
    /// Active watches.
    pub watches: Cell,
    /// Unsynced (slow) watches.
    pub slow_watches: Cell,
    /// Events sent to watches.
    pub events: Cell,
    /// Watch events that wait to be sent.
    pub pending_events: Cell,
    /// Eager progress notifications sent.
    pub eager_progress: Cell,
    /// Send durations of watch responses.
    pub watch_sends: WatchSendDurations,
    /// Memory of unsent responses.
    pub answers: MemoryBudgetGauges,
    /// Memory of partially received requests.
    pub requests: MemoryBudgetGauges,
    /// Memory of the page cache.
    pub page_cache: MemoryBudgetGauges,
    /// Memory of the connections themselves.
    pub connection_bytes: Cell,
    /// Page cache hits.
    pub page_hits: Cell,
    /// Page cache misses.
    pub page_misses: Cell,
    /// Successful `/health` checks.
    pub healthy: Cell,
    /// Failed `/health` checks.
    pub unhealthy: Cell,
    /// Scrapes of `/metrics`.
    pub scrapes: Cell,
    /// Failure and success counts, indexed by health check.
    pub checks: Box<[[Cell; 2]]>,
    /// The last result of each health check, 1 for success; `NEVER` for none yet.
    last_checks: Box<[Cell]>,
}

impl MemoryBudgetGauges {
    /// Sets the usage and the limit of this part of the memory budget.
    pub fn set(&self, used: usize, limit: usize) {
        self.used.set(used as u64);
        self.limit.set(limit as u64);
    }
}

/// The value stored as the last result of a health check that has never run.
const NEVER: u64 = 2;

impl CoreMetrics {
    fn new(methods: usize, checks: usize, extensive: bool) -> CoreMetrics {
        let last_checks: Box<[Cell]> = (0..checks).map(|_| Cell::default()).collect();
        last_checks.iter().for_each(|cell| cell.set(NEVER));
        CoreMetrics {
            methods: (0..methods).map(|_| MethodMetrics::new(extensive)).collect(),
            received_bytes: Cell::default(),
            sent_bytes: Cell::default(),
            ranges: Cell::default(),
            read_txns: Cell::default(),
            leases_renewed: Cell::default(),
            range_times: [SharedHistogram::new(&RANGE_BOUNDS), SharedHistogram::new(&RANGE_BOUNDS)],
            apply_times: (0..methods)
                .map(|_| [(); 2].map(|()| SharedHistogram::new(&RANGE_BOUNDS)))
                .collect(),
            defragment_times: SharedHistogram::new(&DEFRAGMENT_BOUNDS),
            snapshot_times: SharedHistogram::new(&SNAPSHOT_BOUNDS),
            proposals_failed: Cell::default(),
            slow: Cell::default(),
            waits: std::array::from_fn(|_| SharedHistogram::new(&SEND_BOUNDS)),
            rate_limited: Cell::default(),
            pauses: Cell::default(),
            hash_kv_times: SharedHistogram::new(&HASH_BOUNDS),
            hash_times: SharedHistogram::new(&HASH_BOUNDS),
            long_reads: Cell::default(),
            clients: ClientVersions::default(),
            watch_streams: Cell::default(),
            watches: Cell::default(),
            slow_watches: Cell::default(),
            events: Cell::default(),
            pending_events: Cell::default(),
            eager_progress: Cell::default(),
            watch_sends: WatchSendDurations::default(),
            answers: MemoryBudgetGauges::default(),
            requests: MemoryBudgetGauges::default(),
            page_cache: MemoryBudgetGauges::default(),
            connection_bytes: Cell::default(),
            page_hits: Cell::default(),
            page_misses: Cell::default(),
            healthy: Cell::default(),
            unhealthy: Cell::default(),
            scrapes: Cell::default(),
            checks: (0..checks).map(|_| Default::default()).collect(),
            last_checks,
        }
    }
}

impl CoreMetrics {
    /// Counts the result of a health check.
    pub fn count_check(&self, check: usize, passed: bool) {
        self.checks[check][usize::from(passed)].add(1);
        self.last_checks[check].set(u64::from(passed));
    }

    /// The last result of a health check on this thread, or `None` if it has never run.
    pub fn last_check(&self, check: usize) -> Option<bool> {
        match self.last_checks[check].get() {
            NEVER => None,
            result => Some(result == 1),
        }
    }
}

/// The metrics of all serve cores.
#[derive(Debug)]
pub struct Registry {
    cores: Box<[CoreMetrics]>,
}

impl Registry {
    /// Creates a registry for `cores` serve cores and these numbers of methods and health checks. `extensive` is
    /// `--metrics=extensive`.
    pub fn new(cores: usize, methods: usize, checks: usize, extensive: bool) -> Registry {
        Registry {
            cores: (0..cores)
                .map(|_| CoreMetrics::new(methods, checks, extensive))
                .collect(),
        }
    }

    /// The metrics of serve core `number`, which only that thread may write.
    ///
    /// # Panics
    /// If there is no such thread.
    pub fn core(&self, number: usize) -> &CoreMetrics {
        &self.cores[number]
    }

    /// The metrics of every serve core.
    pub fn cores(&self) -> impl Iterator<Item = &CoreMetrics> {
        self.cores.iter()
    }

    /// The sum of one counter or gauge over all serve cores.
    pub fn sum<'a>(&'a self, cell: impl Fn(&'a CoreMetrics) -> &'a Cell) -> u64 {
        self.cores().map(|core| cell(core).get()).sum()
    }
}
