//! The contents of a block of a backup object: protobuf records, compressed with zstd and optionally encrypted.
//!
//! ```text
//! message Record { oneof record { Row row = 1; Revision revision = 2; MetadataChanges metadata = 3; } }
//!
//! // A pair of etcd's database. The bucket "key" comes last, in order.
//! message Row { bytes bucket = 1; bytes key = 2; bytes value = 3; }
//!
//! // Committed between not_before and time. The index of a change is its sub revision.
//! message Revision { int64 revision = 1; int64 time = 2; int64 not_before = 3; repeated Change changes = 4; }
//! // key_value is an mvccpb.KeyValue as etcd stores it: a tombstone has only its key.
//! message Change { bool tombstone = 1; bytes key_value = 2; }
//!
//! // If is_complete, every lease that is not in alive has ended.
//! message MetadataChanges {
//!   int64 time = 1; repeated leasepb.Lease granted = 2; repeated int64 ended = 3;
//!   bool is_complete = 4; repeated int64 alive = 5;
//!   // The rest is new in format 2. With a revision, the changes lie between it and the next one. Without one, they
//!   // lie where the record does.
//!   int64 revision = 6;
//!   // Users, roles, the auth status and quotas. An empty value deletes a row. If has_all_accounts, so does absence.
//!   repeated Row rows = 7; bool has_all_accounts = 8;
//!   // Only in format 2: the users are from etcd's API, and keep the passwords that they had. They apply only to a
//!   // full backup that has at least this count of auth changes.
//!   bool lacks_passwords = 9; uint64 auth_changes = 10;
//! }
//! ```

use super::encryption::{Identities, Recipients};
use crate::{Error, Result};
use bytes::Bytes;
use prost::Message;
use ringd_wire_format::bounded;
use zstd::zstd_safe::{self, CParameter};

const COMPRESSION_LEVEL: i32 = 3;
/// A zstd window as large as a block, so that a value can refer to any earlier version of its key in the block.
const WINDOW_LOG: u32 = 24;

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum BackupRecord {
    #[prost(message, tag = "1")]
    Row(BucketRow),
    #[prost(message, tag = "2")]
    Revision(RevisionRecord),
    #[prost(message, tag = "3")]
    Metadata(MetadataChanges),
}

#[derive(Clone, PartialEq, Message)]
struct BackupRecordEnvelope {
    #[prost(oneof = "BackupRecord", tags = "1, 2, 3")]
    record: Option<BackupRecord>,
}

/// A key-value pair of etcd's database.
#[derive(Clone, PartialEq, Message)]
pub struct BucketRow {
    #[prost(bytes = "bytes", tag = "1")]
    pub bucket: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub value: Bytes,
}

impl BucketRow {
    pub(crate) fn new(bucket: &'static [u8], key: impl Into<Bytes>, value: impl Into<Bytes>) -> BucketRow {
        BucketRow {
            bucket: bucket.into(),
            key: key.into(),
            value: value.into(),
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RevisionRecord {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// When the backup learned of the revision, from its watch or from a poll. That is after its commit.
    #[prost(int64, tag = "2")]
    pub time: i64,
    /// A time known to precede the revision's commit.
    #[prost(int64, tag = "3")]
    pub not_before: i64,
    /// The revision's puts and deletes. The index of each is its sub revision.
    #[prost(message, repeated, tag = "4")]
    pub changes: Vec<PutOrTombstone>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PutOrTombstone {
    #[prost(bool, tag = "1")]
    pub tombstone: bool,
    /// An `mvccpb.KeyValue` as etcd stores it.
    #[prost(bytes = "bytes", tag = "2")]
    pub key_value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MetadataChanges {
    #[prost(int64, tag = "1")]
    pub time: i64,
    #[prost(message, repeated, tag = "2")]
    pub granted: Vec<Lease>,
    #[prost(int64, repeated, tag = "3")]
    pub ended: Vec<i64>,
    /// Whether `alive` lists all live leases, so that every other lease has expired or was revoked.
    #[prost(bool, tag = "4")]
    pub is_complete: bool,
    #[prost(int64, repeated, tag = "5")]
    pub alive: Vec<i64>,
    #[prost(int64, tag = "6")]
    pub revision: i64,
    #[prost(message, repeated, tag = "7")]
    pub rows: Vec<BucketRow>,
    #[prost(bool, tag = "8")]
    pub has_all_accounts: bool,
    #[prost(bool, tag = "9")]
    pub lacks_passwords: bool,
    #[prost(uint64, tag = "10")]
    pub auth_changes: u64,
}

/// The same encoding as etcd's `leasepb.Lease`.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
}

/// Collects backup records into the next block of a backup object.
#[derive(Default)]
pub(crate) struct BackupBlockBuilder(Vec<u8>);

impl BackupBlockBuilder {
    pub(crate) fn push(&mut self, record: BackupRecord) {
        let envelope = BackupRecordEnvelope { record: Some(record) };
        envelope.encode_length_delimited(&mut self.0).expect("a Vec grows");
    }

    /// The block's size in bytes before compression.
    pub(crate) fn size(&self) -> usize {
        self.0.len()
    }

    /// Compresses and optionally encrypts the collected backup records as one block, and starts the next block.
    pub(crate) fn seal(&mut self, recipients: &Recipients) -> Vec<u8> {
        let compress = |records: &[u8]| {
            let mut compressor = zstd::bulk::Compressor::new(COMPRESSION_LEVEL)?;
            compressor.set_parameter(CParameter::WindowLog(WINDOW_LOG))?;
            compressor.set_parameter(CParameter::EnableLongDistanceMatching(true))?;
            compressor.set_parameter(CParameter::ChecksumFlag(true))?;
            compressor.compress(records)
        };
        let compressed = compress(&std::mem::take(&mut self.0)).expect("valid compression parameters");
        recipients.encrypt(compressed)
    }
}

/// Decodes a block's payload. `identities` is `None` if it is not encrypted.
pub(super) fn decode_block(object: &str, payload: Bytes, identities: Option<&Identities>) -> Result<Vec<BackupRecord>> {
    let compressed = match identities {
        Some(identities) => identities.decrypt(object, &payload)?.into(),
        None => payload,
    };
    let size = zstd_safe::get_frame_content_size(&compressed).ok().flatten();
    let size = size.ok_or_else(|| Error::corrupt(object, "a block is not a zstd frame"))?;
    let mut plain = Vec::new();
    let reserved = plain.try_reserve_exact(size as usize);
    reserved.map_err(|_| Error::corrupt(object, format!("a block of {size} bytes does not fit in memory")))?;
    zstd_safe::decompress(&mut plain, &compressed)
        .map_err(|code| Error::corrupt(object, zstd_safe::get_error_name(code)))?;
    let mut rest = Bytes::from(plain);
    let mut records = Vec::new();
    while !rest.is_empty() {
        let envelope = bounded::decode_length_delimited::<BackupRecordEnvelope>(&mut rest)
            .map_err(|error| Error::corrupt(object, error))?;
        records.push(
            envelope
                .record
                .ok_or_else(|| Error::corrupt(object, "unknown record"))?,
        );
    }
    Ok(records)
}
