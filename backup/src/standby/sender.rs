//! Appends the outbox to the destination, several batches at a time over one connection.
//!
//! A batch is kept until it is acknowledged. After any failure all kept batches are sent again, which the destination
//! recognises by their numbers.

use super::clusters::explain_destination;
use super::outbox::{Batch, Outbox};
use crate::Error;
use crate::limits::{BATCHES_IN_FLIGHT, RECONNECT_DELAY, SMALL_BATCHES_IN_FLIGHT, STANDBY_APPEND_TIMEOUT};
use crate::run::connection::Connection;
use crate::run::failure_log::FailureLog;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use ringd_client::proto::admin::StandbyAppendRequest;
use ringd_client::{Code, Reason};
use std::collections::VecDeque;
use tracing::warn;

pub(crate) struct Sender<'a> {
    outbox: &'a Outbox,
    epoch: u64,
    /// The number of the last acknowledged batch, and the batches after it.
    acknowledged: u64,
    batches: VecDeque<Batch>,
    /// The number of the last batch for which the destination had no space.
    refused: u64,
}

impl<'a> Sender<'a> {
    pub(super) fn new(outbox: &'a Outbox, epoch: u64) -> Sender<'a> {
        Sender {
            outbox,
            epoch,
            acknowledged: 0,
            batches: VecDeque::new(),
            refused: 0,
        }
    }

    /// Sends until a failure that retrying cannot cure.
    pub(super) async fn run(mut self, destination: &impl Connection) -> Error {
        let (endpoints, mut failures) = (destination.endpoints(), FailureLog::default());
        for endpoint in endpoints.iter().cycle() {
            let member = match destination.with_endpoint(endpoint) {
                Ok(member) => member.with_require_leader(true).with_timeout(STANDBY_APPEND_TIMEOUT),
                Err(error) => return error.into(),
            };
            let error = loop {
                let error = self.send_to(&member).await;
                self.outbox.metrics.destination_errors.add(1);
                self.outbox.metrics.destination_failing.set(1);
                if error.reason() != Some(Reason::StandbyBatchOutOfOrder) {
                    break error;
                }
            };
            match (error.reason(), error.code()) {
                (Some(Reason::StandbyEpochChanged), _) => return Error::Displaced,
                (Some(Reason::NoSpace), _) => self.refused = self.acknowledged + 1,
                (None, Code::InvalidArgument) => return Error::Diverged(format!("the destination reports: {error}")),
                _ => {}
            }
            match explain_destination(error.into()) {
                error @ Error::Refused(_) => return error,
                error if failures.is_due() => {
                    warn!(%error, endpoint, "failed to append to the destination; trying its endpoints in turn");
                }
                _ => {}
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
        Error::Config("the destination has no endpoint".to_string())
    }

    /// Sends to one member until a call fails. The window starts at one batch, so that the oldest always progresses.
    async fn send_to(&mut self, member: &impl Connection) -> ringd_client::Error {
        let (mut in_flight, mut window) = (FuturesOrdered::new(), 1);
        loop {
            while in_flight.len() < window
                && let Some(request) = self.request_after(in_flight.len())
            {
                in_flight.push_back(append(member, request));
            }
            tokio::select! {
                biased;
                Some(result) = in_flight.next() => {
                    if let Err(error) = result {
                        return error;
                    }
                    self.batches.pop_front().inspect(|batch| self.outbox.acknowledge(batch));
                    (self.acknowledged, window) = (self.acknowledged + 1, BATCHES_IN_FLIGHT.min(window + 1));
                }
                () = self.outbox.changed.notified() => {}
            }
        }
    }

    /// The request for the batch that follows those in flight, if there is one to send.
    fn request_after(&mut self, in_flight: usize) -> Option<StandbyAppendRequest> {
        if in_flight == self.batches.len() {
            (self.batches).push_back(self.outbox.take_batch(in_flight < SMALL_BATCHES_IN_FLIGHT)?);
        }
        let batch = &self.batches[in_flight];
        let sequence = self.acknowledged + 1 + in_flight as u64;
        let changes = if sequence == self.refused {
            self.outbox.with_compaction(batch)
        } else {
            batch.changes.clone()
        };
        Some(StandbyAppendRequest {
            epoch: self.epoch,
            sequence,
            changes,
            is_partial: batch.items == 0,
            is_pipelined: in_flight > 0,
            is_lagging: self.outbox.lags_after(batch),
        })
    }
}

async fn append(member: &impl Connection, request: StandbyAppendRequest) -> ringd_client::Result<()> {
    member.call(request).await.map(drop)
}
