//! Reads protobuf fields without a schema and without copying. Groups are errors here; `proto::depth` scans those.

use crate::varint::take_varint;
use std::fmt;

const FIELD_NUMBER_MAX: u64 = (1 << 29) - 1;
const BAD_VARINT: ProtobufError = ProtobufError("truncated or overlong varint");
const TRUNCATED: ProtobufError = ProtobufError("field extends past the end of the message");
const WRONG_TYPE: ProtobufError = ProtobufError("a field has the wrong wire type");

/// Why a message is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProtobufError(pub &'static str);

impl fmt::Display for ProtobufError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.0)
    }
}

impl std::error::Error for ProtobufError {}

/// The value of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    /// A varint.
    Number(u64),
    /// A length-delimited field: bytes, text or a nested message.
    Bytes(&'a [u8]),
    /// A number of 32 or 64 bits, which occurs only in fields that etcd's API does not have.
    Fixed,
}

impl<'a> Value<'a> {
    #[inline]
    pub fn number(self) -> Result<u64, ProtobufError> {
        match self {
            Value::Number(number) => Ok(number),
            _ => Err(WRONG_TYPE),
        }
    }

    #[inline]
    pub fn bytes(self) -> Result<&'a [u8], ProtobufError> {
        match self {
            Value::Bytes(bytes) => Ok(bytes),
            _ => Err(WRONG_TYPE),
        }
    }

    /// One element of a repeated varint field, or all if they are packed. Ends after the first error.
    pub fn numbers(self) -> impl Iterator<Item = Result<u64, ProtobufError>> {
        let single = self.bytes().is_err().then(|| self.number());
        let mut packed = self.bytes().unwrap_or_default();
        single.into_iter().chain(std::iter::from_fn(move || {
            (!packed.is_empty()).then(|| take_varint(&mut packed).ok_or(BAD_VARINT).inspect_err(|_| packed = &[]))
        }))
    }
}

/// The start of a [`Value`]: a whole varint, or the number of bytes that follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Head {
    Number(u64),
    Bytes(usize),
    Fixed(usize),
}

/// Consumes a field up to its content, which need not have arrived, and returns its number too.
#[inline(always)]
pub fn take_head(bytes: &mut &[u8]) -> Result<(u64, Head), ProtobufError> {
    let tag = take_varint(bytes).ok_or(BAD_VARINT)?;
    let head = match tag & 7 {
        0 => Head::Number(take_varint(bytes).ok_or(BAD_VARINT)?),
        2 => Head::Bytes(usize::try_from(take_varint(bytes).ok_or(BAD_VARINT)?).unwrap_or(usize::MAX)),
        other => Head::Fixed(fixed_length(other)?),
    };
    Ok((tag >> 3, head))
}

/// This function is separate from [`take_head`], so that the two common wire types cost a comparison each instead of a
/// jump table.
#[cold]
fn fixed_length(wire_type: u64) -> Result<usize, ProtobufError> {
    match wire_type {
        1 => Ok(8),
        5 => Ok(4),
        _ => Err(ProtobufError("invalid wire type")),
    }
}

/// Consumes a length-prefixed byte string.
#[inline]
pub fn take_bytes<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_varint(bytes)?).ok()?;
    bytes.split_off(..length)
}

/// Consumes a field with any number. `None` if it is truncated or has a wire type that etcd's API does not use.
///
/// Apply reads clients' values with this, so a change to what it accepts needs a new cluster feature.
#[inline(always)]
pub fn take_field<'a>(bytes: &mut &'a [u8]) -> Option<(u64, Value<'a>)> {
    match take_head(bytes).ok()? {
        (field, Head::Number(number)) => Some((field, Value::Number(number))),
        (field, Head::Bytes(length)) => Some((field, Value::Bytes(bytes.split_off(..length)?))),
        (_, Head::Fixed(_)) => None,
    }
}

/// The numbers and values of a message's fields, ending after the first that is malformed.
pub struct Fields<'a> {
    rest: &'a [u8],
    number_max: u64,
}

impl<'a> Fields<'a> {
    #[inline]
    pub fn of(rest: &'a [u8]) -> Fields<'a> {
        let number_max = FIELD_NUMBER_MAX;
        Fields { rest, number_max }
    }

    /// This also accepts field numbers above protobuf's limit.
    #[inline]
    pub fn lenient(rest: &'a [u8]) -> Fields<'a> {
        let number_max = u64::MAX;
        Fields { rest, number_max }
    }

    #[inline]
    fn read(&mut self) -> Result<(u64, Value<'a>), ProtobufError> {
        let (field, head) = take_head(&mut self.rest)?;
        let value = match head {
            Head::Number(number) => Value::Number(number),
            Head::Bytes(length) => Value::Bytes(self.rest.split_off(..length).ok_or(TRUNCATED)?),
            Head::Fixed(length) => self.rest.split_off(..length).map(|_| Value::Fixed).ok_or(TRUNCATED)?,
        };
        match field {
            0 => Err(ProtobufError("invalid field number 0")),
            _ if field > self.number_max => Err(ProtobufError("field number out of range")),
            _ => Ok((field, value)),
        }
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Result<(u64, Value<'a>), ProtobufError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        (!self.rest.is_empty()).then(|| self.read().inspect_err(|_| self.rest = &[]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_differ_in_fixed_values_and_field_numbers() {
        for (bytes, accepted) in [
            (&[0x0a, 1, 7][..], [true, true, true]),
            (&[0x0a, 2, 7], [false, false, false]),
            (&[0x0b, 0x0c], [false, false, false]),
            (&[0x0d, 1, 2, 3, 4], [true, true, false]),
            (&[0x09, 1, 2, 3, 4], [false, false, false]),
            (&[0x00, 0], [false, false, true]),
            (&[0xf8, 0xff, 0xff, 0xff, 0x0f, 0], [true, true, true]),
            (&[0x80, 0x80, 0x80, 0x80, 0x10, 0], [false, true, true]),
        ] {
            let [strict, lenient] = [Fields::of(bytes), Fields::lenient(bytes)].map(Vec::from_iter);
            let plain = take_field(&mut { bytes }).is_some();
            assert_eq!([strict[0].is_ok(), lenient[0].is_ok(), plain], accepted, "{bytes:?}");
            assert_eq!(strict.len(), 1, "{bytes:?}");
        }
    }

    #[test]
    fn repeated_numbers_are_single_or_packed() {
        let values = [Value::Number(7), Value::Bytes(&[1, 0x80, 1, 0x80]), Value::Fixed];
        let numbers: Vec<_> = values.into_iter().flat_map(Value::numbers).collect();
        assert_eq!(numbers, [Ok(7), Ok(1), Ok(128), Err(BAD_VARINT), Err(WRONG_TYPE)]);
    }
}
