//! Reassembles stream input into pieces of known length.

use bytes::{Buf, Bytes};

/// The most memory reserved for a piece before its bytes have arrived.
const RESERVE_MAX: usize = 64 << 10;

/// Unconsumed input, and the piece being assembled.
#[derive(Debug, Default)]
pub(super) struct InputBuffer {
    received: Bytes,
    piece: Vec<u8>,
}

impl InputBuffer {
    /// Adds received bytes. The previous input must have been consumed.
    pub fn receive(&mut self, bytes: Bytes) {
        assert!(self.received.is_empty(), "the previous input was not consumed");
        self.received = bytes;
    }

    /// Whether a piece is partially assembled.
    pub fn has_partial_piece(&self) -> bool {
        !self.piece.is_empty()
    }

    /// Returns the next `length` bytes once all have arrived. Until then, every call must pass the same length.
    pub fn piece(&mut self, length: usize) -> Option<Bytes> {
        let take = (length - self.piece.len()).min(self.received.len());
        if self.piece.capacity() - self.piece.len() < take {
            // Double the capacity, but never beyond the piece's length.
            let more = self.piece.len().max(take).max(RESERVE_MAX);
            self.piece.reserve_exact(more.min(length - self.piece.len()));
        }
        self.piece.extend_from_slice(&self.received[..take]);
        self.received.advance(take);
        (self.piece.len() == length).then(|| Bytes::from(std::mem::take(&mut self.piece)))
    }

    /// The memory allocated for the piece.
    #[cfg(test)]
    pub fn capacity(&self) -> usize {
        self.piece.capacity()
    }

    /// The unconsumed input.
    pub fn into_rest(self) -> Bytes {
        self.received
    }

    pub fn byte(&mut self) -> Option<u8> {
        (!self.received.is_empty()).then(|| self.received.get_u8())
    }

    /// Reads a big-endian u64.
    pub fn number(&mut self) -> Option<u64> {
        if self.piece.is_empty() && self.received.len() >= 8 {
            return Some(self.received.get_u64());
        }
        Some(self.piece(8)?.get_u64())
    }
}
