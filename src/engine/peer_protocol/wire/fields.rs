//! The subset of protobuf's wire format that raftpb uses: varints and length-delimited fields. Decoding is zero-copy.

use super::WireError;
use bytes::{Buf, Bytes};
use ringd_base::varint::take_varint;

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;

/// A protobuf field's value.
#[derive(Debug)]
pub(super) enum ProtobufFieldValue {
    Number(u64),
    Bytes(Bytes),
    /// A fixed-width value of 32 or 64 bits. No raftpb field has this wire type.
    Fixed,
}

impl ProtobufFieldValue {
    pub fn number(self, field: &'static str) -> Result<u64, WireError> {
        match self {
            ProtobufFieldValue::Number(number) => Ok(number),
            _ => Err(WireError::FieldType(field)),
        }
    }

    pub fn bytes(self, field: &'static str) -> Result<Bytes, WireError> {
        match self {
            ProtobufFieldValue::Bytes(bytes) => Ok(bytes),
            _ => Err(WireError::FieldType(field)),
        }
    }

    /// Appends one element of a repeated field to `list`, or all if they are packed. Fails if `list` exceeds `max`.
    pub fn numbers(self, field: &'static str, list: &mut Vec<u64>, max: usize) -> Result<(), WireError> {
        let mut packed = match self {
            ProtobufFieldValue::Number(number) => {
                list.push(number);
                Bytes::new()
            }
            ProtobufFieldValue::Bytes(packed) => packed,
            ProtobufFieldValue::Fixed => return Err(WireError::FieldType(field)),
        };
        while !packed.is_empty() && list.len() <= max {
            list.push(read_varint(&mut packed)?);
        }
        if list.len() > max {
            return Err(WireError::TooMany { field, max });
        }
        Ok(())
    }
}

/// Iterates over a message's fields in wire order.
pub(super) struct ProtobufFieldReader(pub Bytes);

impl ProtobufFieldReader {
    /// The next field's number and value; `None` at the end.
    pub fn next(&mut self) -> Result<Option<(u64, ProtobufFieldValue)>, WireError> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let key = read_varint(&mut self.0)?;
        let number = key >> 3;
        if number == 0 || number > (1 << 29) - 1 {
            return Err(WireError::Malformed("field number out of range"));
        }
        let value = match key & 7 {
            VARINT => ProtobufFieldValue::Number(read_varint(&mut self.0)?),
            LENGTH_DELIMITED => {
                let length = read_varint(&mut self.0)?;
                let within = usize::try_from(length).ok().filter(|length| *length <= self.0.len());
                let length = within.ok_or(WireError::Malformed("field is longer than its message"))?;
                ProtobufFieldValue::Bytes(self.0.split_to(length))
            }
            FIXED_64 => self.skip(8)?,
            FIXED_32 => self.skip(4)?,
            _ => return Err(WireError::Malformed("unsupported wire type")),
        };
        Ok(Some((number, value)))
    }

    fn skip(&mut self, length: usize) -> Result<ProtobufFieldValue, WireError> {
        if self.0.len() < length {
            return Err(WireError::Malformed("field is longer than its message"));
        }
        self.0.advance(length);
        Ok(ProtobufFieldValue::Fixed)
    }
}

fn read_varint(bytes: &mut Bytes) -> Result<u64, WireError> {
    let mut rest = &bytes[..];
    let number = take_varint(&mut rest).ok_or(WireError::Malformed("truncated or overlong varint"))?;
    bytes.advance(bytes.len() - rest.len());
    Ok(number)
}

/// A buffer or byte counter for protobuf output. Both get the same calls, so computed lengths match the output.
pub(super) trait ProtobufOutput {
    fn number(&mut self, number: u64);
    fn raw(&mut self, bytes: &[u8]);

    /// Writes a varint field, even if it is zero.
    fn field(&mut self, field: u64, number: u64) {
        self.number(field << 3 | VARINT);
        self.number(number);
    }

    /// Writes a varint field unless it is zero.
    fn nonzero(&mut self, field: u64, number: u64) {
        if number != 0 {
            self.field(field, number);
        }
    }

    /// Writes the tag and length of a field whose contents the caller writes next.
    fn head(&mut self, field: u64, length: usize) {
        self.number(field << 3 | LENGTH_DELIMITED);
        self.number(length as u64);
    }

    /// Writes a bytes field unless it is empty.
    fn bytes(&mut self, field: u64, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.head(field, bytes.len());
            self.raw(bytes);
        }
    }
}

impl ProtobufOutput for Vec<u8> {
    fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.push(number as u8);
    }

    fn raw(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// Counts the bytes that would be written.
#[derive(Default)]
pub(super) struct EncodedLengthCounter(pub usize);

impl ProtobufOutput for EncodedLengthCounter {
    fn number(&mut self, number: u64) {
        self.0 += (64 - (number | 1).leading_zeros() as usize).div_ceil(7);
    }

    fn raw(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }
}
