//! Reassembles a peer stream's bytes into pieces of known length: a number, an entry or a message.

use bytes::{Buf, Bytes, BytesMut};

/// The most memory reserved for a message or entry before its bytes have arrived.
const RESERVE_MAX: usize = 128 << 10;
/// Pieces up to this length share allocations, because each would otherwise need two.
const SHARED_PIECE_BYTES_MAX: usize = 2 << 10;
const SHARED_BYTES: usize = 16 << 10;

/// A peer stream's unconsumed input, and the number, entry or message being assembled.
#[derive(Debug, Default)]
pub(super) struct InputBuffer {
    received: Bytes,
    piece: Vec<u8>,
    /// The buffer from which short pieces are split. A slice of `received` would keep a much larger one alive.
    shared: BytesMut,
}

impl InputBuffer {
    /// Adds received bytes. The previous input must have been consumed.
    pub(super) fn receive(&mut self, bytes: Bytes) {
        assert!(self.received.is_empty(), "the previous input was not consumed");
        self.received = bytes;
    }

    /// Whether a number, entry or message has arrived only in part.
    pub(super) fn has_partial_piece(&self) -> bool {
        !self.piece.is_empty()
    }

    /// Returns the next `length` bytes once all have arrived. Until then, every call must pass the same length.
    pub(super) fn piece(&mut self, length: usize) -> Option<Bytes> {
        if self.piece.is_empty() && length <= self.received.len().min(SHARED_PIECE_BYTES_MAX) {
            if !self.shared.try_reclaim(length) {
                self.shared = BytesMut::with_capacity(SHARED_BYTES);
            }
            self.shared.extend_from_slice(&self.received[..length]);
            self.received.advance(length);
            self.release_if_consumed();
            return Some(self.shared.split().freeze());
        }
        let take = (length - self.piece.len()).min(self.received.len());
        if self.piece.capacity() - self.piece.len() < take {
            // Double the buffer's capacity, but never beyond the `length` bytes that were requested.
            let more = self.piece.len().max(take).max(RESERVE_MAX);
            self.piece.reserve_exact(more.min(length - self.piece.len()));
        }
        self.piece.extend_from_slice(&self.received[..take]);
        self.received.advance(take);
        self.release_if_consumed();
        (self.piece.len() == length).then(|| Bytes::from(std::mem::take(&mut self.piece)))
    }

    /// Drops the input once it is consumed. Even an empty slice would keep the receive buffer shared, and the next read
    /// would then need a new buffer, which is not in the CPU's cache.
    fn release_if_consumed(&mut self) {
        if self.received.is_empty() {
            self.received = Bytes::new();
        }
    }

    /// The memory allocated for the number, entry or message being assembled.
    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.piece.capacity()
    }

    /// The unconsumed input.
    pub(super) fn into_rest(self) -> Bytes {
        self.received
    }

    pub(super) fn byte(&mut self) -> Option<u8> {
        self.release_if_consumed();
        (!self.received.is_empty()).then(|| self.received.get_u8())
    }

    /// Reads a big-endian u64.
    pub(super) fn number(&mut self) -> Option<u64> {
        if self.piece.is_empty() && self.received.len() >= 8 {
            return Some(self.received.get_u64());
        }
        Some(self.piece(8)?.get_u64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumed_input_leaves_its_buffer_to_the_next_read() {
        let mut input = InputBuffer::default();
        let buffer = Bytes::from(vec![7; 12]);
        input.receive(buffer.clone());
        assert!(input.number().is_some() && !buffer.is_unique());
        assert!(input.piece(4).is_some() && buffer.is_unique());
    }
}
