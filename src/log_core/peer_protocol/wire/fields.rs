//! The subset of protobuf's wire format that raftpb uses: varints and length-delimited fields. Decoding is zero-copy.

use super::{MessageOutput, WireError};
use bytes::Bytes;
use ringd_wire_format::protobuf::{Fields, Value};
use ringd_wire_format::varint::{put_varint, varint_length};

const VARINT: u64 = 0;
const LENGTH_DELIMITED: u64 = 2;

/// A protobuf value within the buffer `whole`. Its errors name the field.
#[derive(Clone, Copy)]
pub(super) struct FieldValue<'a> {
    value: Value<'a>,
    whole: &'a Bytes,
}

impl<'a> FieldValue<'a> {
    /// The outermost message.
    pub(super) fn root(whole: &'a Bytes) -> Self {
        let value = Value::Bytes(whole);
        FieldValue { value, whole }
    }

    pub(super) fn number(self, field: &'static str) -> Result<u64, WireError> {
        self.value.number().map_err(|_| WireError::FieldType(field))
    }

    pub(super) fn bytes(self, field: &'static str) -> Result<Bytes, WireError> {
        let bytes = self.value.bytes().map_err(|_| WireError::FieldType(field))?;
        Ok(self.whole.slice_ref(bytes))
    }

    /// The fields of a message, with their numbers.
    pub(super) fn fields(
        self,
        name: &'static str,
    ) -> Result<impl Iterator<Item = Result<(u64, Self), WireError>>, WireError> {
        let message = self.value.bytes().map_err(|_| WireError::FieldType(name))?;
        Ok(Fields::of(message).map(move |field| {
            let (number, value) = field.map_err(|error| WireError::Malformed(error.0))?;
            Ok((number, FieldValue { value, ..self }))
        }))
    }

    /// Appends one element of a repeated field to `list`, or all if they are packed. Fails if `list` exceeds `max`.
    pub(super) fn numbers(self, field: &'static str, list: &mut Vec<u64>, max: usize) -> Result<(), WireError> {
        if self.value == Value::Fixed {
            return Err(WireError::FieldType(field));
        }
        for number in self.value.numbers() {
            list.push(number.map_err(|error| WireError::Malformed(error.0))?);
            if list.len() > max {
                return Err(WireError::TooMany { field, max });
            }
        }
        Ok(())
    }
}

/// A buffer or byte counter for protobuf output. Both get the same calls, so computed lengths match the output.
pub(super) trait ProtobufOutput {
    fn number(&mut self, number: u64);
    fn raw(&mut self, bytes: &Bytes);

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
    fn bytes(&mut self, field: u64, bytes: &Bytes) {
        if !bytes.is_empty() {
            self.head(field, bytes.len());
            self.raw(bytes);
        }
    }
}

impl<T: MessageOutput> ProtobufOutput for T {
    fn number(&mut self, number: u64) {
        put_varint(self.buffer(), number);
    }

    fn raw(&mut self, bytes: &Bytes) {
        self.append_shared(bytes);
    }
}

/// Counts the bytes that would be written.
#[derive(Default)]
pub(super) struct EncodedLengthCounter(pub usize);

impl ProtobufOutput for EncodedLengthCounter {
    fn number(&mut self, number: u64) {
        self.0 += varint_length(number);
    }

    fn raw(&mut self, bytes: &Bytes) {
        self.0 += bytes.len();
    }
}
