//! Splits a protobuf message into its fields, without a schema.

use super::limits::{DecodeError, FIELDS_MAX};
use prost::encoding::{WireType, decode_key};

const WRONG_TYPE: DecodeError = DecodeError::Protobuf("a field has the wrong wire type");
const TRUNCATED: DecodeError = DecodeError::Protobuf("a field is truncated");

#[derive(Clone, Copy)]
pub enum WireValue<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
    /// A number of 32 or 64 bits, which no known type has.
    Fixed,
}

/// The numbers and values of a message's fields, in their stored order.
pub struct WireMessage<'a>(pub Vec<(u32, WireValue<'a>)>);

impl<'a> WireValue<'a> {
    pub fn varint(self) -> Result<u64, DecodeError> {
        match self {
            WireValue::Varint(number) => Ok(number),
            _ => Err(WRONG_TYPE),
        }
    }

    pub fn bytes(self) -> Result<&'a [u8], DecodeError> {
        match self {
            WireValue::Bytes(bytes) => Ok(bytes),
            _ => Err(WRONG_TYPE),
        }
    }

    /// Like Go's JSON encoder, this replaces invalid UTF-8.
    pub fn text(self) -> Result<String, DecodeError> {
        Ok(String::from_utf8_lossy(self.bytes()?).into_owned())
    }

    pub fn is_zero(self) -> bool {
        matches!(self, WireValue::Varint(0) | WireValue::Bytes([]))
    }
}

impl<'a> WireMessage<'a> {
    pub fn parse(mut rest: &'a [u8]) -> Result<WireMessage<'a>, DecodeError> {
        let mut fields = Vec::new();
        while !rest.is_empty() {
            if fields.len() == FIELDS_MAX {
                return Err(DecodeError::TooManyFields);
            }
            let (number, wire_type) = decode_key(&mut rest).map_err(|_| DecodeError::Protobuf("a tag is invalid"))?;
            let value = match wire_type {
                WireType::Varint => WireValue::Varint(take_varint(&mut rest)?),
                WireType::LengthDelimited => {
                    let length = take_varint(&mut rest)?;
                    WireValue::Bytes(take(&mut rest, length)?)
                }
                WireType::ThirtyTwoBit => take(&mut rest, 4).map(|_| WireValue::Fixed)?,
                WireType::SixtyFourBit => take(&mut rest, 8).map(|_| WireValue::Fixed)?,
                WireType::StartGroup | WireType::EndGroup => return Err(WRONG_TYPE),
            };
            fields.push((number, value));
        }
        Ok(WireMessage(fields))
    }

    pub fn all(&self, number: u32) -> impl DoubleEndedIterator<Item = WireValue<'a>> {
        let fields = self.0.iter().filter(move |(other, _)| *other == number);
        fields.map(|(_, value)| *value)
    }

    pub fn last(&self, number: u32) -> Option<WireValue<'a>> {
        self.all(number).next_back()
    }

    /// The value of an integer field; 0 if it is absent.
    pub fn integer(&self, number: u32) -> Result<i64, DecodeError> {
        self.last(number).map_or(Ok(0), |value| Ok(value.varint()? as i64))
    }

    /// The value of a length-delimited field; empty if it is absent.
    pub fn bytes(&self, number: u32) -> Result<&'a [u8], DecodeError> {
        self.last(number).map_or(Ok(&[]), WireValue::bytes)
    }

    pub fn text(&self, number: u32) -> Result<String, DecodeError> {
        WireValue::Bytes(self.bytes(number)?).text()
    }
}

pub fn take_varint(rest: &mut &[u8]) -> Result<u64, DecodeError> {
    ringd_base::varint::take_varint(rest).ok_or(TRUNCATED)
}

fn take<'a>(rest: &mut &'a [u8], length: u64) -> Result<&'a [u8], DecodeError> {
    let length = usize::try_from(length).map_err(|_| TRUNCATED)?;
    rest.split_off(..length).ok_or(TRUNCATED)
}
