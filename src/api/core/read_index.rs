//! Linearizable reads of a member that does not decide alone: they wait until the log core has confirmed that what is
//! published contains everything committed before they came (`log_core::replication::read_index`).
//!
//! One question of a core is under way at a time, for all who waited when it was asked; who comes meanwhile waits for
//! the next. So the log core sees a few requests a round, however many reads there are. What waits is bounded.

use super::ApiCore;
use super::log_client::{Oneshot, PendingRead, Waiter};
use crate::api::error;
use crate::grpc::Status;
use crate::limits::{API_WAITING, API_WAITING_BYTES};
use crate::log_core::mailbox::messages::{Dropped, Request};
use crate::net::{Connections, Net};

/// The reads of a core that wait.
#[derive(Default)]
pub(super) struct Confirming {
    waiting: Vec<PendingRead>,
    bytes: usize,
    /// Whether the log core was asked, and has not answered.
    is_asked: bool,
}

/// Waits until what is published contains everything that was committed before.
pub async fn read_index(connections: &Connections<ApiCore>) -> Result<(), Status> {
    let answer = Oneshot::new();
    connections.with(|core, net| match core.is_multi_voter() {
        true => core.enqueue_read(net, PendingRead::Task { answer: answer.clone() }),
        false => answer.complete(Ok(())),
    });
    answer.wait().await
}

impl ApiCore {
    /// Whether a linearizable read has to be confirmed by others.
    pub(in crate::api) fn is_multi_voter(&self) -> bool {
        !self.index.pin().view().sole_voter
    }

    /// Lets a read wait for the next confirmation.
    pub(in crate::api) fn enqueue_read(&mut self, net: &mut Net, read: PendingRead) {
        let bytes = read.bytes();
        let confirming = &mut self.confirming;
        if confirming.waiting.len() >= API_WAITING || confirming.bytes + bytes > API_WAITING_BYTES {
            return self.fail_read(net, read, &error::dropped(Dropped::TooManyRequests));
        }
        confirming.bytes += bytes;
        confirming.waiting.push(read);
        self.ask_confirmation(net);
    }

    fn ask_confirmation(&mut self, net: &mut Net) {
        if self.confirming.is_asked || self.confirming.waiting.is_empty() {
            return;
        }
        self.confirming.is_asked = true;
        self.confirming.bytes = 0;
        let reads = std::mem::take(&mut self.confirming.waiting);
        self.send_request(net, Waiter::Reads { reads }, |token| Request::ReadIndex { token });
    }

    /// A round is over; the next can be asked for.
    pub(in crate::api) fn read_index_completed(&mut self, net: &mut Net) {
        self.confirming.is_asked = false;
        self.ask_confirmation(net);
    }

    /// The reads of a round are not confirmed.
    pub(super) fn reads_failed(&mut self, net: &mut Net, reads: Vec<PendingRead>, status: &Status) {
        self.read_index_completed(net);
        for read in reads {
            self.fail_read(net, read, status);
        }
    }

    fn fail_read(&mut self, net: &mut Net, read: PendingRead, status: &Status) {
        match read {
            PendingRead::Range { caller, .. }
            | PendingRead::RangeStream { caller, .. }
            | PendingRead::Txn { caller, .. } => {
                self.fail(net, caller, status);
            }
            PendingRead::Task { answer } => answer.complete(Err(status.clone())),
        }
    }
}
