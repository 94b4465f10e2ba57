//! The frames in which kube-apiserver 1.38 stores values with `--storage-compression-config` (KEP-6264).
//!
//! A frame is `\0k8s`, one byte for the algorithm, a little-endian CRC-32C of all its other bytes, and a body. The body
//! of algorithm 0 is the value. That of algorithm 1 is the value's length as a varint, and a raw DEFLATE stream. The
//! apiserver compresses before it encrypts, so an encrypted value shows no frame.

use super::limits::{DecodeError, INFLATED_BYTES_MAX};
use flate2::{Decompress, FlushDecompress, Status};
use prost::encoding::{decode_varint, encoded_len_varint};
use std::borrow::Cow;

const MAGIC: &[u8] = b"\0k8s";
const STORED: u8 = 0;
const DEFLATE: u8 = 1;

/// The value in a frame, or else the bytes themselves. It refuses what the apiserver refuses, because `revert` must not
/// write such a frame.
pub fn unframe(bytes: &[u8]) -> Result<Cow<'_, [u8]>, DecodeError> {
    let Some(rest) = bytes.strip_prefix(MAGIC) else {
        return Ok(bytes.into());
    };
    let Some((&[algorithm, ref checksum @ ..], body)) = rest.split_first_chunk::<5>() else {
        return Err(DecodeError::Frame("it is truncated"));
    };
    if crc32c::crc32c_append(crc32c::crc32c(&bytes[..=MAGIC.len()]), body) != u32::from_le_bytes(*checksum) {
        return Err(DecodeError::Frame("its checksum is wrong"));
    }
    match algorithm {
        STORED => Ok(body.into()),
        DEFLATE => inflate(body).map(Cow::Owned),
        _ => Err(DecodeError::Frame("its algorithm is unknown")),
    }
}

fn inflate(body: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let mut stream = body;
    let length = decode_varint(&mut stream).unwrap_or(0);
    if length == 0 || encoded_len_varint(length) != body.len() - stream.len() {
        return Err(DecodeError::Frame("its length is invalid"));
    }
    if length > INFLATED_BYTES_MAX {
        return Err(DecodeError::InflatesTooFar);
    }
    // The inflater fills only the capacity. The spare byte reveals a stream that is longer than declared.
    let mut value = Vec::with_capacity(length as usize + 1);
    let mut inflater = Decompress::new(false);
    let status = inflater.decompress_vec(stream, &mut value, FlushDecompress::Finish);
    let is_exact = inflater.total_out() == length && inflater.total_in() == stream.len() as u64;
    match status {
        Ok(Status::StreamEnd) if is_exact => Ok(value),
        _ => Err(DecodeError::Frame(
            "its stream is corrupt, or not of the declared length",
        )),
    }
}
