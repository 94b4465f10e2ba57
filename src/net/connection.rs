//! One connection as the driver sees it: what it speaks, its calls, what it holds.

use super::ids::ClientInfo;
use super::memory::MemoryUsage;
use super::plain::PlainRequests;
use super::protocol::Protocol;
use crate::grpc::CallId;
use crate::reactor::serve::{Notify, Stream};
use std::rc::Rc;
use std::time::Duration;

/// A call as the driver remembers it, by its stream's slot.
#[derive(Clone, Copy)]
pub(super) struct Slot {
    pub(super) id: CallId,
    pub(super) tag: u64,
    pub(super) deadline: Option<Duration>,
}

/// A buffer that the socket did not take whole, while its own task writes the rest.
#[derive(Clone, Copy)]
pub(super) struct Writing {
    pub(super) left: usize,
    /// The whole buffer, which goes when all of it is written.
    pub(super) length: usize,
    /// When the socket last took something.
    pub(super) progressed: Duration,
}

/// One connection.
pub(super) struct Connection {
    pub(super) generation: u32,
    pub(super) info: ClientInfo,
    pub(super) stream: Stream,
    pub(super) protocol: Protocol,
    pub(super) opened: Duration,
    /// When something last came.
    pub(super) received: Duration,
    pub(super) calls: Vec<Option<Slot>>,
    /// Requests over HTTP/2 that are no calls.
    pub(super) plain: PlainRequests,
    pub(super) writing: Option<Writing>,
    /// What it held when that was last looked at.
    pub(super) counted: MemoryUsage,
    /// An empty buffer for the next output.
    pub(super) spare: Vec<u8>,
    /// Wake who makes answers in parts.
    pub(super) drained: Vec<Rc<Notify>>,
    pub(super) dirty: bool,
    /// Events were left for the next turn; nothing is read before they are handed out.
    pub(super) behind: bool,
    /// They are left until the handler has it go on.
    pub(super) held: bool,
    /// Wakes the reading task when it may read again.
    pub(super) resume: Rc<Notify>,
}

impl Connection {
    pub(super) fn buffered_bytes(&self) -> usize {
        self.writing.map_or(0, |writing| writing.left) + self.protocol.buffered_bytes()
    }

    /// The driver's notes on a call.
    pub(super) fn slot(&self, id: CallId) -> Option<&Slot> {
        self.calls.get(id.slot())?.as_ref().filter(|slot| slot.id == id)
    }

    /// Takes notes on a call that began.
    pub(super) fn remember(&mut self, slot: Slot) {
        let index = slot.id.slot();
        if self.calls.len() <= index {
            self.calls.resize(index + 1, None);
        }
        self.calls[index] = Some(slot);
    }

    /// What the connection holds.
    pub(super) fn held(&self) -> MemoryUsage {
        let (responses, requests) = match &self.protocol {
            Protocol::Unknown(bytes) => (0, bytes.len()),
            Protocol::Grpc(grpc) => {
                let unfinished = grpc.unfinished_bytes() + self.plain.unfinished_bytes();
                (grpc.unsent_bytes(), unfinished)
            }
            Protocol::Http1(http1) => http1.held_bytes(),
        };
        MemoryUsage {
            responses: responses + self.writing.map_or(0, |writing| writing.length),
            requests,
        }
    }
}
