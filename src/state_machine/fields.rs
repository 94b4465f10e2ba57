//! Reads protobuf messages that are too large to decode as a whole: a replicator's changes, and roles.
//!
//! A decoded list can be fifty times as large as its encoding. Reading field by field allocates nothing, and can pause.
//! Apply depends on what is accepted here, which is what Go's protobuf accepts: groups are skipped, and callers ignore
//! a known field that has the wrong wire type.

use ringd_proto::limits::MAX_GROUP_LEVELS;
use ringd_wire_format::protobuf::{Value, take_bytes};
use ringd_wire_format::varint::take_varint;

/// The bytes are not a protobuf message of the expected type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// Consumes a field, and returns its number and value. A group counts as [`Value::Fixed`], which no known field is.
#[inline]
pub(crate) fn take<'a>(bytes: &mut &'a [u8]) -> Result<(u32, Value<'a>), Malformed> {
    let mut groups = Vec::new();
    loop {
        let key = take_varint(bytes).and_then(|key| u32::try_from(key).ok());
        let key = key.filter(|key| key >> 3 != 0).ok_or(Malformed)?;
        let number = key >> 3;
        let value = match key & 7 {
            0 => take_varint(bytes).map(Value::Number),
            1 => bytes.split_off(..8).map(|_| Value::Fixed),
            2 => take_bytes(bytes).map(Value::Bytes),
            3 if groups.len() < MAX_GROUP_LEVELS => {
                groups.push(number);
                continue;
            }
            4 => (groups.pop() == Some(number)).then_some(Value::Fixed),
            5 => bytes.split_off(..4).map(|_| Value::Fixed),
            _ => None,
        };
        let value = value.ok_or(Malformed)?;
        if groups.is_empty() {
            return Ok((number, value));
        }
    }
}

/// The fields of a message, up to and including the first that is malformed.
pub(crate) fn all(mut message: &[u8]) -> impl Iterator<Item = Result<(u32, Value<'_>), Malformed>> {
    std::iter::from_fn(move || (!message.is_empty()).then(|| take(&mut message).inspect_err(|_| message = &[])))
}

/// The elements of the list `number`, in a message that is known to be well-formed.
pub(crate) fn list(message: &[u8], number: u32) -> impl Iterator<Item = &[u8]> {
    let fields = all(message).flatten().filter(move |(found, _)| *found == number);
    fields.filter_map(|(_, value)| value.bytes().ok())
}
