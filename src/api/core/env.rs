//! What every handler may read on its serve core.

use super::CoreHandle;
use super::call::slots::{InFlightPermit, InFlightSemaphore};
use super::observers::call_metrics::LocalMetrics;
use super::reads::read_path::ReadPath;
use super::settings::ApiSettings;
use crate::encode::Identity;
use crate::limits::diagnostics::SCRAPES_MAX;
use ringd_grpc_server::Net;
use ringd_log_core::mailbox::raft_status::SharedRaftStatus;
use ringd_proto::etcdserverpb::ResponseHeader;
use std::time::{Duration, Instant};

/// A serve core's settings and metrics, and how far it is in its startup or shutdown.
pub(crate) struct CoreEnv {
    pub settings: ApiSettings,
    /// This thread's index among the serve cores.
    pub number: usize,
    pub metrics: LocalMetrics,
    /// The handle for new tasks. It is `None` before `attach` and after `detach`.
    pub(super) handle: Option<CoreHandle>,
    pub(super) stopping_since: Option<Instant>,
    /// The requests for `/metrics` that are in flight.
    scrapes: InFlightSemaphore,
}

impl CoreEnv {
    pub(super) fn new(settings: ApiSettings, number: usize, metrics: LocalMetrics) -> CoreEnv {
        CoreEnv {
            settings,
            number,
            metrics,
            handle: None,
            stopping_since: None,
            scrapes: InFlightSemaphore::default(),
        }
    }

    /// The handle for a new task; `None` at the end of a shutdown.
    pub(crate) fn handle(&self) -> Option<CoreHandle> {
        self.handle.clone()
    }

    /// Whether no task can start, because the shutdown has closed the last connection.
    pub(super) fn is_detached(&self) -> bool {
        self.handle.is_none()
    }

    /// Whether this serve core is shutting down.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping_since.is_some()
    }

    /// Whether a shutdown has lasted so long that calls no longer wait for other members.
    pub(crate) fn has_given_up(&self) -> bool {
        let limit = ringd_log_core::limits::shutdown_commit_time(self.settings.member.election_timeout);
        self.stopping_since.is_some_and(|since| since.elapsed() >= limit)
    }

    /// The cluster and member IDs.
    #[inline]
    pub(crate) fn identity(&self) -> Identity {
        self.settings.member.identity
    }

    /// The leader and this member's states, as the log core has published them.
    #[inline]
    pub(crate) fn raft_status(&self) -> &SharedRaftStatus {
        &self.settings.member.raft_status
    }

    /// The current time on the log core's clock.
    #[inline]
    pub(crate) fn log_core_time(&self, net: &Net) -> Duration {
        net.instant()
            .saturating_duration_since(self.settings.member.log_core_epoch)
    }

    /// The leader's ID; 0 if unknown.
    pub(crate) fn leader(&self) -> u64 {
        self.raft_status().leader()
    }

    /// A response header for the newest view.
    pub(crate) fn header(&self, reads: &ReadPath) -> ResponseHeader {
        self.identity().header_of(reads.index.pin().view())
    }

    /// A permit to serve `/metrics`; `None` if too many scrapes are in flight.
    pub(crate) fn scrape_slot(&self) -> Option<InFlightPermit> {
        self.scrapes.take(SCRAPES_MAX)
    }
}
