//! Bounds the requests that tasks hold while they wait.
//!
//! A login waits for its hash, and a lock for its turn. The decoded request keeps its whole message alive meanwhile,
//! including unknown fields, and a client can have thousands of such calls.

use crate::limits::services::{OPEN_TASK_REQUEST_BYTES_MAX, TASK_REQUEST_BYTES_FREE, TASK_REQUEST_BYTES_MAX};
use std::cell::Cell;
use std::rc::Rc;

/// The bytes that the tasks of one serve core hold.
#[derive(Default)]
pub(in crate::core) struct TaskRequests {
    open: Rc<Cell<usize>>,
    others: Rc<Cell<usize>>,
}

/// Counts a request until it is dropped. It belongs to the task, which can outlive a canceled call.
pub(crate) struct HeldRequest {
    total: Rc<Cell<usize>>,
    bytes: usize,
}

impl TaskRequests {
    /// `None` if too much is held already. `is_open` is whether the call needs no credentials.
    pub(super) fn hold(&self, length: usize, is_open: bool) -> Option<HeldRequest> {
        let (total, max) = if is_open {
            (&self.open, OPEN_TASK_REQUEST_BYTES_MAX)
        } else {
            (&self.others, TASK_REQUEST_BYTES_MAX)
        };
        let bytes = length.saturating_sub(TASK_REQUEST_BYTES_FREE);
        if bytes > 0 && total.get() >= max {
            return None;
        }
        total.set(total.get() + bytes);
        Some(HeldRequest {
            total: total.clone(),
            bytes,
        })
    }
}

impl Drop for HeldRequest {
    fn drop(&mut self) {
        self.total.set(self.total.get() - self.bytes);
    }
}
