//! The bytes that an outgoing stream is sending.
//!
//! Large entries are not copied: the kernel, or TLS, reads them where raft keeps them. The log core would otherwise
//! copy each value that does not compress once more for every follower.

use crate::limits::transport::{BUSY_OUTPUT_BYTES_MAX, STREAM_SHARED_BYTES_MIN};
use bytes::Bytes;
use ringd_log_core::peer_protocol::wire::MessageOutput;
use ringd_reactor::limits::WRITE_PARTS;
use std::io::IoSlice;

/// The space in front of a part for the line with its length.
const CHUNK_LINE_BYTES: usize = 2 * size_of::<usize>() + 2;

/// One part of a response's body, in its framing.
#[derive(Default)]
pub(super) struct StreamOutput {
    copied: Vec<u8>,
    /// The entries' data, each with the offset in `copied` at which it belongs.
    shared: Vec<(usize, Bytes)>,
    shared_bytes: usize,
    /// The offset of the first unsent byte in the part, counting both copied and shared bytes.
    sent: usize,
}

impl MessageOutput for StreamOutput {
    fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.copied
    }

    fn append_shared(&mut self, bytes: &Bytes) {
        // Each shared entry makes two slices, and one system call must take all of them.
        if bytes.len() < STREAM_SHARED_BYTES_MIN || 2 * (self.shared.len() + 1) >= WRITE_PARTS {
            return self.copied.extend_from_slice(bytes);
        }
        self.shared.push((self.copied.len(), bytes.clone()));
        self.shared_bytes += bytes.len();
    }
}

impl StreamOutput {
    /// Begins the next part. The previous one must be sent.
    pub(super) fn begin(&mut self) {
        self.copied.resize(CHUNK_LINE_BYTES, 0);
    }

    pub(super) fn len(&self) -> usize {
        self.copied.len() + self.shared_bytes
    }

    pub(super) fn is_sent(&self) -> bool {
        self.sent == self.len()
    }

    /// Ends the part, and makes an HTTP chunk of it if `is_chunked`.
    pub(super) fn finish(&mut self, is_chunked: bool) {
        let mut length = self.len() - CHUNK_LINE_BYTES;
        self.sent = CHUNK_LINE_BYTES;
        // An empty chunk would end the body.
        if !is_chunked || length == 0 {
            return self.advance(0);
        }
        self.sent -= 2;
        self.copied[self.sent..CHUNK_LINE_BYTES].copy_from_slice(b"\r\n");
        while length > 0 {
            self.sent -= 1;
            self.copied[self.sent] = b"0123456789abcdef"[length % 16];
            length /= 16;
        }
        self.copied.extend_from_slice(b"\r\n");
    }

    /// Passes the unsent bytes to `send`.
    pub(super) fn with_unsent<T>(&self, send: impl FnOnce(&mut [IoSlice<'_>]) -> T) -> T {
        if self.shared.is_empty() {
            return send(&mut [IoSlice::new(&self.copied[self.sent..])]);
        }
        let mut slices = [IoSlice::new(&[]); WRITE_PARTS];
        let mut start = 0;
        for (pair, (at, bytes)) in slices.as_chunks_mut::<2>().0.iter_mut().zip(&self.shared) {
            pair.copy_from_slice(&[IoSlice::new(&self.copied[start..*at]), IoSlice::new(bytes)]);
            start = *at;
        }
        let last = 2 * self.shared.len();
        slices[last] = IoSlice::new(&self.copied[start..]);
        let mut unsent = &mut slices[..=last];
        IoSlice::advance_slices(&mut unsent, self.sent);
        send(unsent)
    }

    /// Records that `length` more bytes are sent. Releases the entries once the whole part is sent.
    pub(super) fn advance(&mut self, length: usize) {
        self.sent += length;
        if self.is_sent() {
            self.shared.clear();
            self.copied.clear();
            self.copied.shrink_to(BUSY_OUTPUT_BYTES_MAX);
            (self.sent, self.shared_bytes) = (0, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Takes the output in writes of at most `step` bytes.
    fn send_all(output: &mut StreamOutput, step: usize) -> Vec<u8> {
        let mut all = Vec::new();
        while !output.is_sent() {
            let before = all.len();
            output.with_unsent(|slices| all.extend(slices.iter().flat_map(|slice| slice.iter()).take(step)));
            output.advance(all.len() - before);
        }
        all
    }

    proptest! {
        #[test]
        fn parts_arrive_whole_in_writes_of_any_size_and_empty_chunks_are_omitted(
            parts in prop::collection::vec(prop::collection::vec(0..2 * STREAM_SHARED_BYTES_MIN, 0..5), 1..4),
            step in 1..3 * STREAM_SHARED_BYTES_MIN,
            is_chunked: bool,
        ) {
            let mut output = StreamOutput::default();
            for lengths in parts {
                let mut expected = Vec::new();
                output.begin();
                for (length, byte) in lengths.into_iter().zip(b'a'..) {
                    output.append_shared(&vec![byte; length].into());
                    expected.append_shared(&vec![byte; length].into());
                }
                output.finish(is_chunked);
                if is_chunked && !expected.is_empty() {
                    expected = [format!("{:x}\r\n", expected.len()).as_bytes(), &expected, b"\r\n"].concat();
                }
                prop_assert!(send_all(&mut output, step) == expected);
            }
        }
    }

    #[test]
    fn large_entries_are_shared_as_far_as_one_write_takes_them_and_are_released_when_sent() {
        let mut output = StreamOutput::default();
        let data = Bytes::from(vec![7; STREAM_SHARED_BYTES_MIN]);
        output.begin();
        (0..WRITE_PARTS).for_each(|_| output.append_shared(&data));
        output.finish(false);
        let count_shared = |slices: &mut [IoSlice<'_>]| slices.iter().filter(|it| it.as_ptr() == data.as_ptr()).count();
        assert_eq!(output.with_unsent(count_shared), WRITE_PARTS / 2 - 1);
        assert_eq!(send_all(&mut output, usize::MAX), data.repeat(WRITE_PARTS));
        assert!(data.is_unique());
    }
}
