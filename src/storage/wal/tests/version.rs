//! Tests of the version record that precedes a segment's first delta entry.

use super::*;
use crate::wal::defect::FrameDefect;
use crate::wal::frame::{ChecksumRecordKind, FrameReadResult, FrameWriter, read_frame};
use crate::wal::record::RecordKind;
use crate::wal::segment::scan;
use std::convert::Infallible;

fn delta(index: u64, length: usize) -> Entry {
    let data = [&[0], &entry(1, index, length).data[..]].concat().into();
    Entry {
        data,
        ..entry(1, index, 0)
    }
}

/// A segment's batch markers, version records, delta entries and other entries, as `M`, `V`, `d` and `e`.
fn layout(fixture: &WalWriterFixture, position: usize) -> String {
    let volume = fixture.disk.volume();
    let inode = volume.resolve(&fixture.segment_path(position)).unwrap();
    let bytes = volume.contents(inode).unwrap().to_vec();
    let mut at = 0;
    let mut letters = String::new();
    while let FrameReadResult::Record { record, next } = read_frame(&bytes, at) {
        letters.extend(match RecordKind::from_number(record.kind).unwrap() {
            RecordKind::Entry if Entry::decode(record.data).unwrap().is_delta() => Some('d'),
            RecordKind::Entry => Some('e'),
            RecordKind::Checksum => match ChecksumRecordKind::of(record.data).unwrap() {
                ChecksumRecordKind::Mark(_) => Some('M'),
                ChecksumRecordKind::Version(2) => Some('V'),
                _ => None,
            },
            _ => None,
        });
        at = next;
    }
    letters
}

#[test]
fn rule_48_version_record_has_a_batch_of_its_own_before_each_segments_first_delta_entry() {
    let mut fixture = WalWriterFixture::new(FaultyDisk::new(1), options());
    let large = SEGMENT as usize;
    let batches = [
        vec![entry(1, 1, 100)],
        vec![entry(1, 2, 100), delta(3, 100)],
        vec![delta(4, 100)],
        vec![delta(5, large)],
        vec![entry(1, 6, 100)],
    ];
    for batch in batches.clone() {
        fixture.writer.append(batch, None);
        fixture.flush();
    }
    assert_eq!([0, 1, 2].map(|at| layout(&fixture, at)), ["MeMVMedMd", "MVMd", "Me"]);
    fixture.settle();
    assert_eq!(reopen(&mut fixture.disk, 0).unwrap().entries, batches.concat());
}

#[test]
fn later_version_is_neither_corruption_nor_a_torn_write() {
    let reason = |data: &[u8]| {
        let mut bytes = vec![0; 4096];
        let mut frames = FrameWriter::new(&mut bytes, 0, 0);
        frames.put(RecordKind::Checksum, &[], &[]);
        frames.put(RecordKind::Checksum, data, &[]);
        let Ok(scanned) = scan(&bytes, 0, None, |_, _, _| Ok::<_, Infallible>(()));
        scanned.corruption.map(|refusal| (refusal.reason, refusal.torn))
    };
    assert_eq!(reason(&[b'V', 2, !2]), None);
    assert_eq!(reason(&[b'V', 3, !3]), Some((FrameDefect::LaterVersion, false)));
    assert_ne!(
        reason(&[b'V', 3, !2]).unwrap().0,
        FrameDefect::LaterVersion,
        "a flipped bit"
    );
}
