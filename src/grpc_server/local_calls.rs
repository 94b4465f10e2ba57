//! The table of in-process gRPC calls. Responses are queued in memory until the calling task consumes them, with the
//! same backpressure limit as the queue of an HTTP/2 stream.

use super::holdings::Charge;
use super::ids::{Call, ConnectionKey, GrpcCallLocator, InProcessCallId, OriginatingClientRequest};
use super::memory::ClientBufferUsage;
use bytes::Bytes;
use ringd_reactor::serve::Notify;
use ringd_rpc::grpc::Status;
use ringd_rpc::http::SendError;
use ringd_rpc::limits::HTTP_STREAM_QUEUE_BYTES;
use slab::Slab;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// A piece of the response to an in-process gRPC call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InProcessResponsePart {
    /// A response message of this many bytes begins.
    Message(usize),
    /// The next part of the current message.
    Part(Bytes),
    /// The call has completed.
    End(Status),
}

/// The in-process gRPC calls of one serve core.
#[derive(Default)]
pub(super) struct InProcessGrpcCalls {
    calls: Slab<InProcessCallState>,
    generation: u32,
    /// The in-process calls whose `InProcessGrpcCall` handles were dropped.
    pub(super) dropped: Rc<RefCell<Vec<Call>>>,
}

/// The state of one in-process gRPC call.
pub(super) struct InProcessCallState {
    generation: u32,
    pub(super) parent: OriginatingClientRequest,
    /// The tag that `RequestHandler::started` returned for the call, passed back with each of its events.
    pub(super) tag: u64,
    pub(super) deadline: Option<Duration>,
    events: VecDeque<InProcessResponsePart>,
    /// Total length of the queued response parts.
    bytes: usize,
    /// The bytes that the calling task has reserved for the part that it took last.
    pub(super) taken: usize,
    is_finished: bool,
    /// The request handler has paused the call and accepts no messages.
    pub(super) is_paused: bool,
    /// The handler is waiting for send capacity.
    wants_capacity: bool,
    /// Wakes the task that made this in-process call.
    pub(super) changed: Rc<Notify>,
    _charge: Charge,
}

impl InProcessGrpcCalls {
    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(super) fn get(&self, id: InProcessCallId) -> Option<&InProcessCallState> {
        let local = self.calls.get(id.slot as usize);
        local.filter(|local| local.generation == id.generation)
    }

    pub(super) fn get_mut(&mut self, id: InProcessCallId) -> Option<&mut InProcessCallState> {
        let local = self.calls.get_mut(id.slot as usize);
        local.filter(|local| local.generation == id.generation)
    }

    /// Registers a new call. `changed` wakes its task.
    pub(super) fn insert(
        &mut self,
        parent: OriginatingClientRequest,
        deadline: Option<Duration>,
        changed: Rc<Notify>,
        charge: Charge,
    ) -> InProcessCallId {
        self.generation = self.generation.wrapping_add(1);
        let generation = self.generation;
        let slot = self.calls.insert(InProcessCallState {
            generation,
            parent,
            tag: 0,
            deadline,
            events: VecDeque::new(),
            bytes: 0,
            taken: 0,
            is_finished: false,
            is_paused: false,
            wants_capacity: false,
            changed,
            _charge: charge,
        });
        InProcessCallId {
            slot: slot as u32,
            generation,
        }
    }

    pub(super) fn remove(&mut self, id: InProcessCallId) -> Option<InProcessCallState> {
        self.get(id)?;
        Some(self.calls.remove(id.slot as usize))
    }

    /// The response memory that each call holds, with the connection of its client.
    pub(super) fn held_bytes(&self) -> impl Iterator<Item = (ConnectionKey, usize)> {
        let calls = self.calls.iter();
        calls.map(|(_, local)| (local.parent.connection(), local.bytes + local.taken))
    }

    /// The calls that have not completed.
    pub(super) fn open(&self) -> impl Iterator<Item = (Call, &InProcessCallState)> {
        let open = self.calls.iter().filter(|(_, local)| local.is_open());
        open.map(|(slot, local)| {
            let id = InProcessCallId {
                slot: slot as u32,
                generation: local.generation,
            };
            (local.parent.call(GrpcCallLocator::Local(id)), local)
        })
    }
}

impl InProcessCallState {
    pub(super) fn is_open(&self) -> bool {
        !self.is_finished
    }

    pub(super) fn memory_usage(&self) -> ClientBufferUsage {
        ClientBufferUsage {
            responses: self.bytes,
            ..ClientBufferUsage::default()
        }
    }

    pub(super) fn capacity(&self) -> usize {
        match self.is_finished {
            true => 0,
            false => HTTP_STREAM_QUEUE_BYTES.saturating_sub(self.bytes),
        }
    }

    /// Whether the calling task has consumed every response part sent so far.
    pub(super) fn flows(&self) -> bool {
        self.bytes == 0
    }

    pub(super) fn notify_writable(&mut self) {
        self.wants_capacity = true;
    }

    pub(super) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
        self.changed.notify();
    }

    pub(super) fn begin_message(&mut self, length: usize) -> Result<(), SendError> {
        self.push(InProcessResponsePart::Message(length))
    }

    pub(super) fn send_part(&mut self, part: Bytes) -> Result<(), SendError> {
        if part.is_empty() {
            return Ok(());
        }
        let length = part.len();
        self.push(InProcessResponsePart::Part(part))?;
        self.bytes += length;
        Ok(())
    }

    pub(super) fn send_message(&mut self, message: Bytes) -> Result<(), SendError> {
        self.begin_message(message.len())?;
        self.send_part(message)
    }

    pub(super) fn finish(&mut self, status: &Status) -> Result<(), SendError> {
        self.push(InProcessResponsePart::End(status.clone()))?;
        self.is_finished = true;
        Ok(())
    }

    fn push(&mut self, event: InProcessResponsePart) -> Result<(), SendError> {
        if self.is_finished {
            return Err(SendError::Gone);
        }
        self.events.push_back(event);
        self.changed.notify();
        Ok(())
    }

    pub(super) fn take(&mut self) -> Option<InProcessResponsePart> {
        self.taken = 0;
        let event = self.events.pop_front()?;
        if let InProcessResponsePart::Part(part) = &event {
            self.bytes -= part.len();
        }
        Some(event)
    }

    /// Whether the handler was waiting for capacity and now has some. Returns `true` only once per wait.
    pub(super) fn take_writable(&mut self) -> bool {
        self.capacity() > 0 && std::mem::take(&mut self.wants_capacity)
    }
}
