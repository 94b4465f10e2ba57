//! The ways in which the bytes of a segment can be invalid.

use super::record::{Metadata, RecordKind};
use ringd_wire_format::protobuf::ProtobufError;

/// Why the valid records of a segment end at a frame. Recovery decides separately whether a torn write explains it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameDefect {
    /// The frame is intact, but a later release has written it. This is the only defect that is not corruption.
    #[error("it has a later version of the format than this program reads")]
    LaterVersion,
    #[error("{0} stray bytes at the end of the file")]
    StrayBytes(usize),
    #[error("invalid length field {0:#018x}")]
    LengthField(u64),
    #[error("a record of {0} bytes extends past the end of the file")]
    BeyondFile(u64),
    #[error("malformed record: {0}")]
    Malformed(ProtobufError),
    #[error("a segment must begin with a checksum record")]
    NoHeader,
    #[error("crc mismatch: found {found:#010x}, expected {expected:#010x}")]
    Checksum { found: u32, expected: u32 },
    #[error("record of unknown kind {0}")]
    UnknownKind(u64),
    #[error("batch mark does not belong to this segment")]
    ForeignMarker,
    #[error("the start of a record is missing")]
    MissingStart,
}

/// Why a record with a valid checksum cannot be part of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecordDefect {
    #[error("{0:?} record: {1}")]
    Malformed(RecordKind, ProtobufError),
    #[error(
        "the WAL belongs to member {:x} of cluster {:x}, this segment to member {:x} of cluster {:x}",
        .wal.node_id, .wal.cluster_id, .segment.node_id, .segment.cluster_id
    )]
    OtherMember { wal: Metadata, segment: Metadata },
    #[error("a hard state is marked as an entry")]
    HardStateAsEntry,
    #[error("an entry is marked as a hard state")]
    EntryAsHardState,
    #[error("expected entry {expected}, found entry {found}")]
    Gap { expected: u64, found: u64 },
}
