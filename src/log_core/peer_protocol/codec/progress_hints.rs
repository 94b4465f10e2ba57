//! Progress hints on a message stream. They are sent only if the stream's request has the header that accepts them.
//!
//! Such a frame begins like a raft message whose type is 1000 (hints) or 1001 (a subscription). Each hint follows as
//! the prefix's hash in 4 bytes and the revision in 8, both big-endian.

use crate::limits::PROGRESS_HINTS_PER_MESSAGE;
use crate::peer_protocol::wire::WireError;
use bytes::{Buf, BufMut};
use ringd_state_machine::mvcc::watch::{ProgressHint, ProgressHintMessage};

const HINTS: [u8; 3] = [0x08, 0xe8, 0x07];
const SUBSCRIBE: [u8; 3] = [0x08, 0xe9, 0x07];
const HINT_BYTES: usize = 12;

/// Appends a length-prefixed frame to `out`.
pub fn encode_progress_hints(message: &ProgressHintMessage, out: &mut Vec<u8>) {
    let (head, hints) = match message {
        ProgressHintMessage::Subscribe => (SUBSCRIBE, &[][..]),
        ProgressHintMessage::Hints(hints) => (HINTS, &hints[..]),
    };
    out.put_u64((head.len() + hints.len() * HINT_BYTES) as u64);
    out.put_slice(&head);
    for hint in hints {
        out.put_u32(hint.prefix);
        out.put_i64(hint.revision);
    }
}

/// Decodes a frame without its length; `None` if it is of another type.
pub(super) fn decode(frame: &[u8]) -> Result<Option<ProgressHintMessage>, WireError> {
    if frame == SUBSCRIBE {
        return Ok(Some(ProgressHintMessage::Subscribe));
    }
    let Some(hints) = frame.strip_prefix(&HINTS) else {
        return Ok(None);
    };
    if !hints.len().is_multiple_of(HINT_BYTES) {
        return Err(WireError::Malformed("truncated progress hint"));
    }
    if hints.len() / HINT_BYTES > PROGRESS_HINTS_PER_MESSAGE {
        let max = PROGRESS_HINTS_PER_MESSAGE;
        return Err(WireError::TooMany { field: "hints", max });
    }
    let hints = hints
        .as_chunks::<HINT_BYTES>()
        .0
        .iter()
        .map(|hint| &hint[..])
        .map(|mut hint| ProgressHint {
            prefix: hint.get_u32(),
            revision: hint.get_i64(),
        });
    Ok(Some(ProgressHintMessage::Hints(hints.collect())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(message: &ProgressHintMessage) -> Vec<u8> {
        let mut out = Vec::new();
        encode_progress_hints(message, &mut out);
        assert_eq!(out[..8], (out.len() as u64 - 8).to_be_bytes());
        out.split_off(8)
    }

    #[test]
    fn frames_have_a_fixed_layout() {
        let hints = ProgressHintMessage::Hints(vec![ProgressHint { prefix: 1, revision: 2 }]);
        assert_eq!(frame(&hints), [8, 0xe8, 7, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2]);
        for message in [hints, ProgressHintMessage::Subscribe] {
            assert_eq!(decode(&frame(&message)), Ok(Some(message)));
        }
        assert_eq!(decode(&[8, 8]), Ok(None));
    }

    #[test]
    fn truncated_and_oversized_frames_are_errors() {
        let hints = |count| {
            frame(&ProgressHintMessage::Hints(vec![
                ProgressHint::of_probe(b"a", 2);
                count
            ]))
        };
        assert!(decode(&hints(PROGRESS_HINTS_PER_MESSAGE)).is_ok());
        assert!(decode(&hints(PROGRESS_HINTS_PER_MESSAGE + 1)).is_err());
        assert!(decode(&hints(1)[..14]).is_err());
    }
}
