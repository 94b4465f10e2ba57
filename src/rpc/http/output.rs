//! A connection's outgoing bytes, some of which are references to other buffers.
//!
//! The kernel or the TLS layer reads a long response from the buffer in which it was queued, and a large watch event
//! from one buffer for all watchers.
//!
//! Whatever the socket does not accept is copied, so a slow client keeps no batch alive.

use bytes::Bytes;
use std::io::IoSlice;

/// Payloads to insert into a connection's output buffer when it is sent.
#[derive(Debug, Default)]
pub struct ZeroCopyPayloads {
    /// Each payload with its offset in the output buffer, in ascending order.
    parts: Vec<(usize, Bytes)>,
    length: usize,
}

impl ZeroCopyPayloads {
    /// The total length of the payloads.
    pub fn length(&self) -> usize {
        self.length
    }

    pub(super) fn insert(&mut self, offset: usize, payload: Bytes) {
        self.length += payload.len();
        self.parts.push((offset, payload));
    }

    /// The output in wire order: `buffer` with the payloads inserted.
    pub fn slices<'a>(&'a self, buffer: &'a [u8]) -> Vec<IoSlice<'a>> {
        let mut slices = Vec::with_capacity(2 * self.parts.len() + 1);
        let mut from = 0;
        for (offset, payload) in &self.parts {
            slices.extend([IoSlice::new(&buffer[from..*offset]), IoSlice::new(payload)]);
            from = *offset;
        }
        slices.push(IoSlice::new(&buffer[from..]));
        slices
    }

    /// `buffer` with the payloads copied into it.
    pub fn flatten(self, buffer: Vec<u8>) -> Vec<u8> {
        if self.parts.is_empty() {
            return buffer;
        }
        let mut whole = Vec::with_capacity(buffer.len() + self.length);
        for slice in self.slices(&buffer) {
            whole.extend_from_slice(&slice);
        }
        whole
    }
}
