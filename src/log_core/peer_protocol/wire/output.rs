//! Where encoded messages go.

use bytes::Bytes;

/// A destination of encoded messages, which may refer to their entries' data instead of copying it.
pub trait MessageOutput {
    /// The buffer to which copied bytes are appended.
    fn buffer(&mut self) -> &mut Vec<u8>;

    /// Appends bytes that can be shared.
    fn append_shared(&mut self, bytes: &Bytes) {
        self.buffer().extend_from_slice(bytes);
    }
}

impl MessageOutput for Vec<u8> {
    fn buffer(&mut self) -> &mut Vec<u8> {
        self
    }
}
