//! Splits a protobuf message into its fields, without a schema.

use super::limits::{DecodeError, FIELDS_MAX};
use ringd_wire_format::protobuf::{Fields, Value as WireValue};
use smallvec::SmallVec;
use std::borrow::Cow;

/// Most messages have no more fields than this.
const TYPICAL_FIELDS: usize = 16;

/// The numbers and values of a message's fields, in their stored order.
#[derive(Default)]
pub(crate) struct WireMessage<'a>(pub SmallVec<(u64, WireValue<'a>), TYPICAL_FIELDS>);

impl<'a> WireMessage<'a> {
    pub(super) fn parse(message: &'a [u8]) -> Result<WireMessage<'a>, DecodeError> {
        let mut parsed = WireMessage::default();
        parsed.read(message)?;
        Ok(parsed)
    }

    /// Replaces the fields. For a small message, this is much cheaper than the move of a new `WireMessage`.
    pub(super) fn read(&mut self, message: &'a [u8]) -> Result<&WireMessage<'a>, DecodeError> {
        self.0.clear();
        for field in Fields::of(message) {
            if self.0.len() == FIELDS_MAX {
                return Err(DecodeError::TooManyFields);
            }
            self.0.push(field?);
        }
        Ok(self)
    }

    pub(super) fn all(&self, number: u32) -> impl DoubleEndedIterator<Item = WireValue<'a>> {
        let fields = self.0.iter().filter(move |(other, _)| *other == u64::from(number));
        fields.map(|(_, value)| *value)
    }

    pub(super) fn last(&self, number: u32) -> Option<WireValue<'a>> {
        self.all(number).next_back()
    }

    /// The value of an integer field; 0 if it is absent.
    pub(super) fn integer(&self, number: u32) -> Result<i64, DecodeError> {
        self.last(number).map_or(Ok(0), |value| Ok(value.number()? as i64))
    }

    /// The value of a length-delimited field; empty if it is absent.
    pub(super) fn bytes(&self, number: u32) -> Result<&'a [u8], DecodeError> {
        self.last(number).map_or(Ok(&[]), |value| Ok(value.bytes()?))
    }

    pub(super) fn text(&self, number: u32) -> Result<Cow<'a, str>, DecodeError> {
        text(WireValue::Bytes(self.bytes(number)?))
    }
}

/// Like Go's JSON encoder, this replaces invalid UTF-8.
pub(super) fn text(value: WireValue<'_>) -> Result<Cow<'_, str>, DecodeError> {
    let bytes = value.bytes()?;
    // The strict check is several times as fast.
    Ok(str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::from))
}
