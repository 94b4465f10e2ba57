//! Records outside the WAL how far it is durable, so that recovery can tell a lost end from a torn write.
//!
//! A segment whose last batches were zeroed looks exactly like one whose next batch was torn, or never written. So the
//! server copies the writer's [`DurableEnd`] to a file beside the page file, after the batch is durable. That file is
//! never synced. It is only a lower bound, which stays true however old it is, and an invalid file counts as none.
//!
//! The file is not in the WAL directory, because a tool that copies a running member reads `member/snap` before the
//! WAL. A record that was copied after its segment would make the copy look incomplete.
//!
//! The file has six little-endian 64-bit fields: the segment's key, its sequence number, the offset, the term, the vote
//! and the last index. Their CRC-32C follows.

use super::frame::BatchMarkerSecret;
use super::record::HardState;
use ringd_disk::buffer::ALIGNMENT;
use ringd_disk::crc::crc32c;
use ringd_disk::disk::{Disk, OpenMode, Operation};
use std::path::Path;

/// The name of the file in `member/snap`.
pub const DURABLE_END_FILE: &str = "wal-end";

const FIELDS: usize = 6;

/// The state of a WAL after one of its batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurableEnd {
    pub key: BatchMarkerSecret,
    pub sequence: u64,
    /// The offset in the segment at which the batch ends.
    pub offset: u64,
    /// The hard state. Its commit index does not count, since raft can learn that again.
    pub state: HardState,
    pub last_index: u64,
}

impl DurableEnd {
    /// The contents of the file.
    pub fn encode(&self) -> Vec<u8> {
        let HardState { term, vote, .. } = self.state;
        let fields: [u64; FIELDS] = [self.key.0, self.sequence, self.offset, term, vote, self.last_index];
        let mut bytes = fields.map(u64::to_le_bytes).concat();
        bytes.extend(crc32c(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<DurableEnd> {
        let (data, checksum) = bytes.split_at_checked(FIELDS * size_of::<u64>())?;
        let fields: [[u8; 8]; FIELDS] = data.as_chunks().0.try_into().ok()?;
        let [key, sequence, offset, term, vote, last_index] = fields.map(u64::from_le_bytes);
        (checksum == crc32c(data).to_le_bytes()).then_some(DurableEnd {
            key: BatchMarkerSecret(key),
            sequence,
            offset,
            state: HardState { term, vote, commit: 0 },
            last_index,
        })
    }

    /// The record in the file at `path`. `None` if that is missing, unreadable or invalid, which proves nothing.
    pub fn read<D: Disk + ?Sized>(disk: &mut D, path: &Path) -> Option<DurableEnd> {
        let (file, _) = disk.open(path, OpenMode::ReadOnly).ok()?;
        let read = disk.read(file, 0, ALIGNMENT);
        disk.call(Operation::Close { file }).ok()?;
        let (block, filled) = read.ok()?;
        DurableEnd::decode(&block[..filled])
    }

    /// Whether a WAL that ends at `found` has lost a term, a vote or entries that this record vouches for.
    ///
    /// Neither the offset nor the index is enough alone: a recycled segment gets shorter, and so does a log that a new
    /// leader truncates.
    pub fn is_lost_in(&self, found: &DurableEnd) -> bool {
        let promises = |end: &DurableEnd| (end.state.term, end.state.vote != 0, end.last_index);
        (found.key, found.sequence) == (self.key, self.sequence)
            && found.offset < self.offset
            && promises(found) < promises(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(sequence: u64, offset: u64, (term, vote): (u64, u64), last_index: u64) -> DurableEnd {
        DurableEnd {
            key: BatchMarkerSecret(7),
            sequence,
            offset,
            state: HardState { term, vote, commit: 0 },
            last_index,
        }
    }

    #[test]
    fn only_a_shorter_segment_that_lacks_a_promise_is_a_loss() {
        let recorded = end(2, 800, (3, 1), 20);
        let other_wal = DurableEnd {
            key: BatchMarkerSecret(8),
            ..end(2, 400, (3, 1), 10)
        };
        for (what, found, is_lost) in [
            ("entries are missing", end(2, 400, (3, 1), 19), true),
            ("the vote is missing", end(2, 400, (3, 0), 20), true),
            ("the term is missing", end(2, 400, (2, 1), 25), true),
            ("a checkpoint's record is missing", end(2, 400, (3, 1), 20), false),
            ("a leader has truncated the log", end(2, 900, (3, 1), 15), false),
            ("the segment was recycled", end(2, 100, (3, 1), 30), false),
            ("a repair has replaced the WAL", end(4, 100, (3, 0), 10), false),
            ("it is another WAL", other_wal, false),
        ] {
            assert_eq!(recorded.is_lost_in(&found), is_lost, "{what}");
        }
    }

    #[test]
    fn stored_sample_decodes_and_a_corrupt_or_short_file_is_no_record() {
        let recorded = end(2, 800, (3, 1), 20);
        let bytes = b"\x07\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x20\x03\0\0\0\0\0\0\
            \x03\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x14\0\0\0\0\0\0\0\x66\x7a\xd2\x7a"
            .to_vec();
        assert_eq!(recorded.encode(), bytes);
        assert_eq!(DurableEnd::decode(&bytes), Some(recorded));
        for at in 0..bytes.len() {
            let mut corrupt = bytes.clone();
            corrupt[at] ^= 1;
            assert_eq!(DurableEnd::decode(&corrupt), None);
            assert_eq!(DurableEnd::decode(&bytes[..at]), None);
        }
    }
}
