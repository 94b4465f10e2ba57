//! The steps that make the preallocated file the active segment.

use super::{SegmentRotationStep, WalWriterIoState, Writer};
use crate::wal::frame::BatchMarkerSecret;
use crate::wal::segment::{ActiveSegment, SegmentName, write_head};
use ringd_disk::buffer::{ALIGNMENT, AlignedBuffer};
use ringd_disk::disk::{Disk, Operation};
use std::path::PathBuf;

impl Writer {
    /// Rotates to the preallocated segment if it is ready; otherwise the WAL waits for it.
    pub(super) fn rotate<D: Disk + ?Sized>(&mut self, disk: &mut D) {
        assert!(
            matches!(self.current, WalWriterIoState::Idle),
            "rule 4: the whole previous segment is durable before a rotation"
        );
        let Some((file, temporary, capacity)) = self.preallocator.take() else {
            return;
        };
        self.next_capacity = capacity;
        let name = SegmentName {
            sequence: self.active.name.sequence + 1,
            first_index: self.written_index + 1,
        };
        let mut head = AlignedBuffer::zeroed(ALIGNMENT);
        let key = BatchMarkerSecret(self.options.mark_key);
        let (length, crc) = write_head(
            &mut head,
            name,
            self.active.crc,
            &self.metadata,
            &self.written_state,
            key,
        );
        let next = ActiveSegment::new(file, name, length as u64, head[..length].to_vec(), crc, Some(key)).unused();
        self.current = WalWriterIoState::Rotation {
            step: SegmentRotationStep::Head,
            submitted: false,
            temporary,
            next: Box::new(next),
        };
        self.submit_rotation_step(disk, SegmentRotationStep::Head);
    }

    pub(super) fn submit_rotation_step<D: Disk + ?Sized>(&mut self, disk: &mut D, step: SegmentRotationStep) {
        let WalWriterIoState::Rotation {
            submitted,
            temporary,
            next,
            ..
        } = &mut self.current
        else {
            unreachable!("no rotation is in progress");
        };
        assert!(!*submitted);
        *submitted = true;
        let operation = match step {
            SegmentRotationStep::Head => {
                let mut buffer = AlignedBuffer::zeroed(ALIGNMENT);
                buffer[..next.tail.len()].copy_from_slice(&next.tail);
                Operation::Write {
                    file: next.file,
                    offset: 0,
                    buffer,
                    durable: !self.options.unsafe_no_fsync,
                }
            }
            SegmentRotationStep::Rename => Operation::Rename {
                from: temporary.clone(),
                to: self.directory.join(next.name.file_name()),
            },
            SegmentRotationStep::SyncDirectory => Operation::SyncDirectory {
                path: self.directory.clone(),
            },
        };
        disk.submit(self.options.tokens.start, operation);
    }

    pub(super) fn after_rotation_step(
        &mut self,
        step: SegmentRotationStep,
        temporary: PathBuf,
        next: Box<ActiveSegment>,
    ) -> WalWriterIoState {
        let step = match step {
            SegmentRotationStep::Head => SegmentRotationStep::Rename,
            SegmentRotationStep::Rename if !self.options.unsafe_no_fsync => SegmentRotationStep::SyncDirectory,
            SegmentRotationStep::Rename | SegmentRotationStep::SyncDirectory => {
                assert_eq!(next.name.sequence, self.active.name.sequence + 1);
                self.segments.push_back(next.name);
                // The closed segment is truncated, so that readers and copies need not go through its hole. etcd's
                // segments have none.
                let length = self.options.capacity_for(self.active.offset);
                let has_hole = length < self.options.segment_bytes && self.active.key.is_some();
                self.housekeeping.close(self.active.file, has_hole.then_some(length));
                self.capacities.pop_back();
                self.capacities.extend([length, self.next_capacity]);
                self.may_extend = true;
                self.active = *next;
                return WalWriterIoState::Idle;
            }
        };
        WalWriterIoState::Rotation {
            step,
            submitted: false,
            temporary,
            next,
        }
    }
}
