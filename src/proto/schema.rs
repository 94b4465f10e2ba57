//! Which fields a message has and how each is encoded: what has to be known to go over a message without decoding it,
//! and to write it in another form. Generated from `proto/` by the build script.

/// The fields of a message.
#[derive(Debug)]
pub struct Schema {
    /// In the order of their numbers.
    fields: &'static [Field],
    /// Of each field; apart, for scans need nothing of them.
    infos: &'static [FieldInfo],
}

/// A field of a message.
#[derive(Debug)]
pub struct Field {
    number: u32,
    wire_type: u8,
    /// A repeated number may come as one string of numbers too.
    packable: bool,
    child: Option<&'static Schema>,
}

/// What a field is to those who write messages as text.
#[derive(Debug)]
pub struct FieldInfo {
    /// As declared.
    pub name: &'static str,
    /// In JSON's spelling.
    pub json_name: &'static str,
    /// What a value is.
    pub kind: Kind,
    /// Whether it has any number of values.
    pub is_list: bool,
    /// The choice of which it is one, if it is: its place in the message, and its whole name.
    pub oneof: Option<(u32, &'static str)>,
}

/// What a value is. Messages here have no others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Kind {
    Bool,
    Int32,
    Int64,
    Uint32,
    Uint64,
    String,
    Bytes,
    Message,
    /// One of several names, which stand for numbers.
    Enum(&'static [(i32, &'static str)]),
}

/// A message whose fields are known.
pub trait HasSchema {
    /// Its fields.
    const SCHEMA: &'static Schema;
}

impl Schema {
    /// The field of this number.
    pub fn field(&self, number: u64) -> Option<&'static Field> {
        // Most messages number their fields without a gap.
        let likely = self.fields.get((number as usize).wrapping_sub(1));
        if let Some(field) = likely.filter(|field| u64::from(field.number) == number) {
            return Some(field);
        }
        let place = self.fields.binary_search_by_key(&number, |field| field.number.into());
        place.ok().map(|place| &self.fields[place])
    }

    /// Every field with its form.
    pub fn fields(&self) -> impl Iterator<Item = (&'static Field, &'static FieldInfo)> {
        self.fields.iter().zip(self.infos)
    }

    /// Whether this is that schema.
    pub fn is(&'static self, other: &'static Schema) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Field {
    /// Whether a value of this wire type can be the field's.
    pub fn takes(&self, wire_type: u8) -> bool {
        wire_type == self.wire_type || (self.packable && wire_type == 2)
    }

    /// Its number.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// The schema of a field that is a message.
    pub fn child(&self) -> Option<&'static Schema> {
        self.child
    }
}

/// The messages that a call takes and gives.
pub fn call(service: &str, name: &str) -> Option<(&'static Schema, &'static Schema)> {
    let is_meant = |call: &&(&str, &str, _, _)| (call.0, call.1) == (service, name);
    CALLS.iter().find(is_meant).map(|call| (call.2, call.3))
}

include!(concat!(env!("OUT_DIR"), "/schema.rs"));
