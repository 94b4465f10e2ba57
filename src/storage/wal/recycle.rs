//! Empties the only segment in place, which needs no disk space (safety rule 44).
//!
//! The segment is valid after a crash at any point, because only two writes change its meaning, and each of them
//! changes just the first sector:
//!
//! 1. A new header is written. It ends with the start of a padding record that spans all old records.
//! 2. The old records are zeroed and synced. No checksum covers the data of a padding record.
//! 3. The header is written again, without the padding record.

use super::frame::{BatchMarkerSecret, FrameWriter, SECTOR};
use super::record::{ConfState, HardState, Metadata, RecordKind, Snapshot};
use super::segment::{ActiveSegment, write_head};
use crate::limits::WAL_PIECE_BYTES;
use ringd_disk::buffer::{ALIGNMENT, AlignedBuffer};
use ringd_disk::disk::{DiskOpOutcome, Operation};

/// The most data that a snapshot record may have, to share a sector with the header and the start of the padding.
const SNAPSHOT_BYTES_MAX: usize = 256;

enum RecyclingStep {
    /// Reads the first block, whose other sectors must be written back unchanged, since sectors reach the disk in any
    /// order.
    ReadBlock,
    Cover(Vec<u8>),
    Zero {
        offset: u64,
    },
    Sync,
    Uncover,
}

/// The recycling of a segment, one disk operation at a time.
pub(crate) struct SegmentRecycling {
    /// The segment once it is empty. Its `tail` is the new header.
    emptied: ActiveSegment,
    /// The content of the segment's first sector while the padding record exists.
    cover: Vec<u8>,
    /// The offset from which the file is zero already, a multiple of 4096.
    end: u64,
    step: RecyclingStep,
    sync: bool,
}

impl SegmentRecycling {
    /// Plans to replace the records of `active` by `state` and `checkpoint`, which `state` must commit.
    pub(super) fn new(
        (active, key): (&ActiveSegment, BatchMarkerSecret),
        metadata: &Metadata,
        state: &HardState,
        checkpoint: &Snapshot,
        sync: bool,
    ) -> SegmentRecycling {
        assert!(checkpoint.index <= state.commit);
        let mut cover = vec![0; SECTOR];
        let (length, crc) = write_head(&mut cover, active.name, 0, metadata, state, key);
        let mut frames = FrameWriter::new(&mut cover, length, crc);
        frames.put(RecordKind::Snapshot, &encode_briefly(checkpoint), &[]);
        let length = frames.position();
        let crc = frames.crc();
        let end = active.offset.max(ALIGNMENT as u64);
        frames.begin_padding(end as usize);
        let head = cover[..length].to_vec();
        SegmentRecycling {
            emptied: ActiveSegment::new(active.file, active.name, length as u64, head, crc, Some(key)).unused(),
            cover,
            end: end.next_multiple_of(ALIGNMENT as u64),
            step: RecyclingStep::ReadBlock,
            sync,
        }
    }

    /// The next operation.
    pub(super) fn operation(&self) -> Operation {
        let file = self.emptied.file;
        let write = |offset, length, start: &[u8], durable| {
            let mut buffer = AlignedBuffer::zeroed(length);
            buffer[..start.len()].copy_from_slice(start);
            Operation::Write {
                file,
                offset,
                buffer,
                durable,
            }
        };
        match &self.step {
            RecyclingStep::ReadBlock => Operation::Read {
                file,
                offset: 0,
                buffer: AlignedBuffer::zeroed(ALIGNMENT),
            },
            RecyclingStep::Cover(block) => write(0, ALIGNMENT, block, self.sync),
            RecyclingStep::Zero { offset } => {
                let length = (self.end - offset).min(WAL_PIECE_BYTES as u64) as usize;
                write(*offset, length, if *offset == 0 { &self.cover } else { &[] }, false)
            }
            RecyclingStep::Sync => Operation::Sync { file },
            RecyclingStep::Uncover => write(0, ALIGNMENT, &self.emptied.tail, self.sync),
        }
    }

    /// Handles the success of the operation. Returns whether it was the last.
    pub(super) fn completed(&mut self, outcome: DiskOpOutcome) -> bool {
        self.step = match (&self.step, outcome) {
            (RecyclingStep::ReadBlock, DiskOpOutcome::Read { buffer, .. }) => {
                RecyclingStep::Cover([&self.cover, &buffer[SECTOR..]].concat())
            }
            (RecyclingStep::ReadBlock, other) => unreachable!("a read completed with {other:?}"),
            (RecyclingStep::Cover(_), _) => RecyclingStep::Zero { offset: 0 },
            (RecyclingStep::Zero { offset }, _) => match offset + WAL_PIECE_BYTES as u64 {
                offset if offset < self.end => RecyclingStep::Zero { offset },
                _ if self.sync => RecyclingStep::Sync,
                _ => RecyclingStep::Uncover,
            },
            (RecyclingStep::Sync, _) => RecyclingStep::Uncover,
            (RecyclingStep::Uncover, _) => return true,
        };
        false
    }

    /// The empty segment, after the last operation.
    pub(super) fn finish(self) -> ActiveSegment {
        self.emptied
    }
}

/// Encodes a snapshot record, without its members if they are too many. Recovery takes those from the page file.
fn encode_briefly(checkpoint: &Snapshot) -> Vec<u8> {
    let mut data = Vec::new();
    checkpoint.encode(&mut data);
    if data.len() > SNAPSHOT_BYTES_MAX {
        data.clear();
        let brief = Snapshot {
            conf_state: Some(ConfState::default()),
            ..*checkpoint
        };
        brief.encode(&mut data);
    }
    data
}
