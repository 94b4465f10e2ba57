//! The container format of every backup object: a signature, then checksummed frames.
//!
//! A frame's checksum continues that of the previous one, so frames cannot be dropped or reordered unnoticed.
//!
//! # Metadata
//!
//! Backups of 0.1.0 lack the fields marked with \*.
//!
//! * claim: null. Blocks: none.
//! * head: a `position`, the path of the newest `full` backup or null, and since format 2 the last `proof`. Blocks:
//!   none.
//! * full backup: `auth_enabled`, `auth_revision` and `auth_changes`\*, as polled before it; `users`\*; `runtime`\*.
//!   Blocks: rows.
//! * segment: the position at its end. Blocks: revisions and metadata changes, or none.
//!
//! A position has `cluster_id`, `raft_term`, `revision`, `compact_revision`, `synced`, `next_sequence`, `recipients`,
//! `keys`\*, `auth`\*, `auth_changes`\*, `runtime`\* and `origin`\*. In 0.1.0 it has a `witness`, which is ignored.
//! Format 2 adds `last_witness` and `rows`, and format 3 `polled` and `leases`.
//!
//! * `recipients`: the first 8 bytes of the SHA-256 of the sorted, concatenated public keys, in hexadecimal; or null.
//! * `keys`: the digest of all keys at `revision`, as 16 hexadecimal digits: the sum modulo 2⁶⁴ of one u64 for each
//!   key. That is the start of the SHA-256 of the public keys, the key's create revision, mod revision, version, lease
//!   and length (each i64), the key and its value.
//! * `users`: the first 16 bytes of the SHA-256 of the public keys, followed by the length (u64) and bytes of the
//!   bucket, key and value of each row of `authRoles` and `authUsers`, in hexadecimal.
//! * `auth`: `auth_enabled` and `auth_revision` at the last poll.
//! * `auth_changes`: how often users or roles may have changed in a way that only a full backup shows. Each increase
//!   has a segment without blocks, whose `SYNCED` is the last poll before the change.
//! * `polled`: as in a segment's name.
//! * `leases`: the sum of one checksum for each of etcd's leases, of its ID and TTL (each i64); or null if unknown.
//! * `last_witness`: the index and request ID of the log entry up to which a ringd has reported metadata changes.
//! * `rows`: the digests of the `accounts` and the `quotas`, computed like `users`. Null unless a ringd reported them.
//! * `runtime`: for how many microseconds backup processes have run on the target, by their monotonic clocks.
//! * `origin`: the `reason` why the previous timeline ended, and the `runtime` at which this one started; or null.
//!
//! For a backup of 0.1.0, `keys` is computed from the stored objects. If those are encrypted, a new timeline starts.
//!
//! # Layout
//!
//! Integers are little-endian, and checksums are CRC-32C.
//!
//! ```text
//! signature    "ringdbak", version u32, checksum u32 of these 12 bytes
//! frame ...    length u64, payload, checksum u32 of length and payload, continued from the previous checksum
//! ```
//!
//! The first frame is the header, each further one is a block, and a frame of length 0 ends the object. A reader
//! rejects an unknown version and ignores unknown fields. The header is JSON: the object's own `path`, whether its
//! blocks are `encrypted`, and `metadata`. Headers are never encrypted, so the backup process can verify and continue a
//! backup without the private key.
//!
//! A block is one zstd frame with its content size. If the object is encrypted, that frame is wrapped in one age file.
//! It holds about 16 MiB of records at most, or one larger revision. Each record is preceded by its length as a varint.

use super::encryption::Identities;
use super::record::{BackupRecord, decode_block};
use crate::limits::{HEADER_BYTES, TRANSFER_BYTES};
use crate::{BackupTarget, Error, Result, blocking};
use bytes::{Buf, Bytes};
use crc32c::{crc32c, crc32c_append};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const MAGIC: &[u8; 8] = b"ringdbak";
/// The version that is written. Every earlier one is read.
const VERSION: u32 = 3;
/// The length of an object's signature: the magic number, the format version and their checksum.
const SIGNATURE_BYTES: usize = 16;

#[derive(Serialize, Deserialize)]
struct BackupFileHeader<M> {
    /// The backup object's own path, stored to detect a file that was copied over another.
    path: String,
    encrypted: bool,
    metadata: M,
}

/// Encodes a backup object incrementally.
pub(crate) struct BackupFileEncoder {
    checksum: u32,
    output: Vec<u8>,
}

impl BackupFileEncoder {
    pub(crate) fn new(path: &str, encrypted: bool, metadata: &impl Serialize) -> BackupFileEncoder {
        let mut output = [&MAGIC[..], &VERSION.to_le_bytes()].concat();
        let checksum = crc32c(&output);
        output.extend(checksum.to_le_bytes());
        let mut encoder = BackupFileEncoder { checksum, output };
        let header = BackupFileHeader {
            path: path.to_string(),
            encrypted,
            metadata,
        };
        encoder.frame(&serde_json::to_vec(&header).expect("metadata is plain data"));
        encoder
    }

    pub(crate) fn frame(&mut self, payload: &[u8]) {
        let length = (payload.len() as u64).to_le_bytes();
        self.checksum = crc32c_append(crc32c_append(self.checksum, &length), payload);
        self.output.reserve(payload.len() + 24);
        self.output.extend_from_slice(&length);
        self.output.extend_from_slice(payload);
        self.output.extend_from_slice(&self.checksum.to_le_bytes());
    }

    /// The encoded bytes produced since the last call.
    pub(crate) fn take(&mut self) -> Bytes {
        std::mem::take(&mut self.output).into()
    }

    /// Ends the backup object, and returns its remaining encoded bytes.
    pub(crate) fn finish(mut self) -> Bytes {
        self.frame(&[]);
        self.take()
    }
}

/// Reads a backup object block by block.
pub(crate) struct BackupFileReader<'a> {
    target: &'a BackupTarget,
    path: String,
    size: u64,
    /// The offset of the first byte after `buffer`.
    offset: u64,
    buffer: Bytes,
    /// The minimum size of a read.
    read_bytes: usize,
    checksum: u32,
    pub is_encrypted: bool,
}

impl<'a> BackupFileReader<'a> {
    /// Opens an object, whose size is known from a listing. Also returns its metadata.
    pub(crate) async fn open<M: DeserializeOwned>(
        target: &'a BackupTarget,
        path: &str,
        size: u64,
    ) -> Result<(Self, M)> {
        Self::start(target, path, size, Bytes::new(), TRANSFER_BYTES).await
    }

    /// Returns the metadata of an object, without reading its blocks.
    pub(crate) async fn read_metadata<M: DeserializeOwned>(
        target: &'a BackupTarget,
        path: &str,
        size: u64,
    ) -> Result<M> {
        let (_, metadata) = Self::start(target, path, size, Bytes::new(), HEADER_BYTES).await?;
        Ok(metadata)
    }

    /// Returns the metadata of a backup object that has only a header, or `None` if it does not exist.
    pub(crate) async fn read_small<M: DeserializeOwned>(target: &'a BackupTarget, path: &str) -> Result<Option<M>> {
        let Some(bytes) = target.read(path, None).await? else {
            return Ok(None);
        };
        let (reader, metadata) = Self::start(target, path, bytes.len() as u64, bytes, 0).await?;
        reader.verify_checksums().await.map(|()| Some(metadata))
    }

    async fn start<M: DeserializeOwned>(
        target: &'a BackupTarget,
        path: &str,
        size: u64,
        buffer: Bytes,
        read_bytes: usize,
    ) -> Result<(Self, M)> {
        let mut reader = BackupFileReader {
            target,
            path: path.to_string(),
            size,
            offset: buffer.len() as u64,
            buffer,
            read_bytes,
            checksum: 0,
            is_encrypted: false,
        };
        let mut signature = reader.take(SIGNATURE_BYTES as u64).await?;
        reader.checksum = crc32c(&signature[..SIGNATURE_BYTES - 4]);
        let magic = signature.split_to(MAGIC.len());
        let (version, checksum) = (signature.get_u32_le(), signature.get_u32_le());
        if magic != MAGIC[..] || checksum != reader.checksum {
            return Err(Error::corrupt(path, "invalid signature"));
        }
        if !(1..=VERSION).contains(&version) {
            let object = path.to_string();
            return Err(Error::NewerFormat { object, version });
        }
        let header = serde_json::from_slice(&reader.frame().await?);
        let header: BackupFileHeader<M> =
            header.map_err(|error| Error::corrupt(path, format!("invalid header: {error}")))?;
        if header.path != path {
            return Err(Error::corrupt(
                path,
                format!("the object's header names another object, {:?}", header.path),
            ));
        }
        reader.is_encrypted = header.encrypted;
        Ok((reader, header.metadata))
    }

    /// The records of the next block, or `None` at the end of the object.
    pub(crate) async fn next_block(&mut self, identities: &Identities) -> Result<Option<Vec<BackupRecord>>> {
        let Some(payload) = self.next_payload().await? else {
            return Ok(None);
        };
        let (path, identities) = (self.path.clone(), self.is_encrypted.then(|| identities.clone()));
        blocking(move || decode_block(&path, payload, identities.as_ref()).map(Some)).await
    }

    /// Reads to the end of the object without decoding it.
    pub(crate) async fn verify_checksums(mut self) -> Result<()> {
        while self.next_payload().await?.is_some() {}
        Ok(())
    }

    async fn next_payload(&mut self) -> Result<Option<Bytes>> {
        let payload = self.frame().await?;
        if payload.is_empty() && self.remaining() > 0 {
            return Err(Error::corrupt(&self.path, "data after the last frame"));
        }
        Ok(Some(payload).filter(|payload| !payload.is_empty()))
    }

    async fn frame(&mut self) -> Result<Bytes> {
        let start = self.size - self.remaining();
        let length = self.take(8).await?.get_u64_le();
        let payload = self.take(length).await?;
        self.checksum = crc32c_append(crc32c_append(self.checksum, &length.to_le_bytes()), &payload);
        if self.take(4).await?.get_u32_le() != self.checksum {
            let detail = format!("checksum mismatch in the frame at offset {start}");
            return Err(Error::corrupt(&self.path, detail));
        }
        Ok(payload)
    }

    /// The bytes of the object that have not been decoded yet.
    pub(crate) fn remaining(&self) -> u64 {
        self.size - self.offset + self.buffer.len() as u64
    }

    async fn take(&mut self, length: u64) -> Result<Bytes> {
        let truncated = || Error::damaged(&self.path, format!("truncated (it ends after {} bytes)", self.size));
        if length > self.remaining() {
            return Err(truncated());
        }
        if let Some(missing) = length.checked_sub(self.buffer.len() as u64).filter(|count| *count > 0) {
            let end = self.size.min(self.offset + missing.max(self.read_bytes as u64));
            let read = self.target.read(&self.path, Some(self.offset..end)).await?;
            let read = read.ok_or_else(|| Error::damaged(&self.path, "missing"))?;
            if read.len() as u64 != end - self.offset {
                return Err(truncated());
            }
            self.offset = end;
            self.buffer = match self.buffer.is_empty() {
                true => read,
                false => [&self.buffer[..], &read[..]].concat().into(),
            };
        }
        Ok(self.buffer.split_to(length as usize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Recipients;
    use crate::format::record::{BackupBlockBuilder, BucketRow};

    async fn read(bytes: &[u8]) -> Result<Vec<BackupRecord>> {
        let target = BackupTarget::open("unused", &Default::default())?;
        let (size, bytes) = (bytes.len() as u64, Bytes::copy_from_slice(bytes));
        let (mut reader, ()) = BackupFileReader::start(&target, "a", size, bytes, 0).await?;
        let mut records = Vec::new();
        while let Some(block) = reader.next_block(&Identities::default()).await? {
            records.extend(block);
        }
        Ok(records)
    }

    fn object(path: &str) -> Vec<u8> {
        let mut encoder = BackupFileEncoder::new(path, false, &());
        for _ in 0..2 {
            let mut block = BackupBlockBuilder::default();
            block.push(BackupRecord::Row(BucketRow::default()));
            encoder.frame(&block.seal(&Recipients::default()));
        }
        encoder.finish().to_vec()
    }

    #[tokio::test]
    async fn every_truncation_and_flipped_byte_is_detected() {
        let valid = object("a");
        assert_eq!(read(&valid).await.unwrap().len(), 2);
        let mut invalid = vec![object("b"), [&valid[..], b"x"].concat()];
        for offset in 0..valid.len() {
            let mut flipped = valid.clone();
            flipped[offset] ^= 0x40;
            invalid.extend([flipped, valid[..offset].to_vec()]);
        }
        for bytes in invalid {
            assert!(matches!(read(&bytes).await, Err(Error::Damaged { .. })));
        }
    }

    #[tokio::test]
    async fn newer_version_is_not_reported_as_corruption() {
        let mut bytes = object("a");
        bytes[8] = 4;
        let checksum = crc32c(&bytes[..12]);
        bytes[12..16].copy_from_slice(&checksum.to_le_bytes());
        assert!(matches!(read(&bytes).await, Err(Error::NewerFormat { version: 4, .. })));
    }
}
