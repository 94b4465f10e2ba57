//! Calls of a core's own tasks, as the [`Net`](super::Net) keeps them: what was answered waits in memory until the task
//! takes it, as many bytes of it as a stream may have queued.

use super::ids::{Call, Id, LocalId, ParentRequest};
use super::memory::MemoryUsage;
use crate::grpc::Status;
use crate::http::SendError;
use crate::limits::HTTP_STREAM_QUEUE_BYTES;
use crate::reactor::serve::Notify;
use bytes::Bytes;
use slab::Slab;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// What comes of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalEvent {
    /// A message of so many bytes begins.
    Message(usize),
    /// The next part of it.
    Part(Bytes),
    /// The call is over.
    End(Status),
}

/// The local calls of a core.
#[derive(Default)]
pub(super) struct LocalCalls {
    calls: Slab<Local>,
    generation: u32,
    /// Those that their tasks have let go of.
    pub(super) dropped: Rc<RefCell<Vec<Call>>>,
}

/// What is kept of one.
pub(super) struct Local {
    generation: u32,
    pub(super) behalf: ParentRequest,
    /// What the handler has named it.
    pub(super) tag: u64,
    pub(super) deadline: Option<Duration>,
    responses: VecDeque<LocalEvent>,
    /// Of the parts among them.
    bytes: usize,
    is_over: bool,
    /// The handler takes no more messages for now.
    pub(super) is_paused: bool,
    /// The task has sent its only message.
    pub(super) is_unary: bool,
    /// The handler waits for room.
    wants_room: bool,
    /// Wakes the task.
    pub(super) changed: Rc<Notify>,
}

impl LocalCalls {
    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(super) fn get(&self, id: LocalId) -> Option<&Local> {
        let local = self.calls.get(id.slot as usize);
        local.filter(|local| local.generation == id.generation)
    }

    pub(super) fn get_mut(&mut self, id: LocalId) -> Option<&mut Local> {
        let local = self.calls.get_mut(id.slot as usize);
        local.filter(|local| local.generation == id.generation)
    }

    /// Takes note of a call that begins, with what wakes its task.
    pub(super) fn insert(&mut self, behalf: ParentRequest, deadline: Option<Duration>, changed: Rc<Notify>) -> LocalId {
        self.generation = self.generation.wrapping_add(1);
        let generation = self.generation;
        let slot = self.calls.insert(Local {
            generation,
            behalf,
            tag: 0,
            deadline,
            responses: VecDeque::new(),
            bytes: 0,
            is_over: false,
            is_paused: false,
            is_unary: false,
            wants_room: false,
            changed,
        });
        LocalId {
            slot: slot as u32,
            generation,
        }
    }

    pub(super) fn remove(&mut self, id: LocalId) -> Option<Local> {
        self.get(id)?;
        Some(self.calls.remove(id.slot as usize))
    }

    /// Those that are not over.
    pub(super) fn open(&self) -> impl Iterator<Item = (Call, &Local)> {
        let open = self.calls.iter().filter(|(_, local)| local.is_open());
        open.map(|(slot, local)| {
            let id = LocalId {
                slot: slot as u32,
                generation: local.generation,
            };
            (local.behalf.call(Id::Local(id)), local)
        })
    }
}

impl Local {
    pub(super) fn is_open(&self) -> bool {
        !self.is_over
    }

    pub(super) fn held(&self) -> MemoryUsage {
        MemoryUsage {
            responses: self.bytes,
            requests: 0,
        }
    }

    pub(super) fn capacity(&self) -> usize {
        match self.is_over {
            true => 0,
            false => HTTP_STREAM_QUEUE_BYTES.saturating_sub(self.bytes),
        }
    }

    /// Whether the task takes what it gets right away.
    pub(super) fn flows(&self) -> bool {
        self.bytes == 0
    }

    pub(super) fn await_room(&mut self) {
        self.wants_room = true;
    }

    pub(super) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
        self.changed.notify();
    }

    pub(super) fn begin_message(&mut self, length: usize) -> Result<(), SendError> {
        self.push(LocalEvent::Message(length))
    }

    pub(super) fn send_part(&mut self, part: Bytes) -> Result<(), SendError> {
        if part.is_empty() {
            return Ok(());
        }
        let length = part.len();
        self.push(LocalEvent::Part(part))?;
        self.bytes += length;
        Ok(())
    }

    pub(super) fn send_message(&mut self, message: Bytes) -> Result<(), SendError> {
        self.begin_message(message.len())?;
        self.send_part(message)
    }

    pub(super) fn finish(&mut self, status: &Status) -> Result<(), SendError> {
        self.push(LocalEvent::End(status.clone()))?;
        self.is_over = true;
        Ok(())
    }

    fn push(&mut self, answer: LocalEvent) -> Result<(), SendError> {
        if self.is_over {
            return Err(SendError::Gone);
        }
        self.responses.push_back(answer);
        self.changed.notify();
        Ok(())
    }

    pub(super) fn take(&mut self) -> Option<LocalEvent> {
        let answer = self.responses.pop_front()?;
        if let LocalEvent::Part(part) = &answer {
            self.bytes -= part.len();
        }
        Some(answer)
    }

    /// Whether there is room now that the handler has waited for. Told once.
    pub(super) fn take_room(&mut self) -> bool {
        self.capacity() > 0 && std::mem::take(&mut self.wants_room)
    }
}
