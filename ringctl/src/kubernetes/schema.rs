//! The built-in types of Kubernetes, from `schema.txt`, which `tests/k8s/schema` generates. It has three kinds of line:
//!
//! * `kind API_VERSION KIND MESSAGE` names the message of a stored object.
//! * `message NAME` starts a message.
//! * `NUMBER JSON_NAME SHAPE TYPE [omit]` is a field of that message. With `omit`, JSON leaves out its zero value.

use rustc_hash::FxHashMap;
use std::sync::LazyLock;

/// The message of every object's `metadata`.
pub(super) const OBJECT_META: &str = "meta/v1.ObjectMeta";

pub(super) static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::parse(include_str!("schema.txt")));

#[derive(Default)]
pub(crate) struct Schema {
    /// The name of the message for each API version and kind.
    kinds: FxHashMap<(&'static str, &'static str), &'static str>,
    messages: FxHashMap<&'static str, Message>,
}

#[derive(Default)]
pub(crate) struct Message {
    /// Sorted by name.
    pub fields: Vec<Field>,
    /// The positions in `fields` of those that appear in JSON even if they are absent.
    pub always_shown: u128,
    /// The position in `fields` of each number.
    pub positions: Vec<Option<u8>>,
}

impl Message {
    fn index(&mut self) {
        assert!(self.fields.len() <= 128, "a message in schema.txt has too many fields");
        self.fields.sort_by_key(|field| field.name);
        for (position, field) in (0..).zip(&self.fields) {
            let number = field.number as usize;
            self.positions.resize(self.positions.len().max(number + 1), None);
            self.positions[number] = Some(position);
            // The zero value of a message or a quantity is not omitted.
            let is_composite = matches!(
                field.element,
                FieldType::Message(_) | FieldType::Quantity | FieldType::Strings
            );
            let has_zero = matches!(field.shape, Shape::One | Shape::Inline) && is_composite;
            self.always_shown |= u128::from(!field.omits_zero || has_zero) << position;
        }
    }
}

pub(crate) struct Field {
    pub number: u32,
    pub name: &'static str,
    pub shape: Shape,
    pub element: FieldType,
    pub omits_zero: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Has its zero value if it is absent.
    One,
    /// A pointer in Go: null if it is absent.
    Optional,
    List,
    Map,
    /// A message whose fields JSON merges into the enclosing object.
    Inline,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FieldType {
    Bool,
    Int32,
    Int64,
    String,
    Bytes,
    /// A list of strings that protobuf wraps in a message.
    Strings,
    Time,
    MicroTime,
    Quantity,
    IntOrString,
    /// `RawExtension` or `FieldsV1`: a message that holds JSON or CBOR.
    Raw,
    Message(&'static str),
}

impl Schema {
    fn parse(text: &'static str) -> Schema {
        let (mut schema, mut message) = (Schema::default(), "");
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["kind", api_version, kind, name] => drop(schema.kinds.insert((api_version, kind), name)),
                ["message", name] => message = name,
                [number, name, shape, element, ref options @ ..] => {
                    schema.messages.entry(message).or_default().fields.push(Field {
                        number: number.parse().expect("a field number in schema.txt"),
                        name,
                        shape: Shape::parse(shape),
                        element: FieldType::parse(element),
                        omits_zero: options == ["omit"],
                    });
                }
                _ => unreachable!("invalid line in schema.txt: {line}"),
            }
        }
        schema.messages.values_mut().for_each(Message::index);
        schema
    }

    pub(super) fn message_of(&self, api_version: &str, kind: &str) -> Option<&'static str> {
        let kinds: &FxHashMap<(&str, &str), &'static str> = &self.kinds;
        kinds.get(&(api_version, kind)).copied()
    }

    pub(super) fn message(&self, name: &str) -> &Message {
        static EMPTY: Message = Message {
            fields: Vec::new(),
            always_shown: 0,
            positions: Vec::new(),
        };
        self.messages.get(name).unwrap_or(&EMPTY)
    }
}

impl Shape {
    fn parse(word: &str) -> Shape {
        match word {
            "one" => Shape::One,
            "optional" => Shape::Optional,
            "list" => Shape::List,
            "map" => Shape::Map,
            "inline" => Shape::Inline,
            _ => unreachable!("invalid shape in schema.txt: {word}"),
        }
    }
}

impl FieldType {
    fn parse(word: &'static str) -> FieldType {
        match word {
            "bool" => FieldType::Bool,
            "int32" => FieldType::Int32,
            "int64" => FieldType::Int64,
            "string" => FieldType::String,
            "bytes" => FieldType::Bytes,
            "strings" => FieldType::Strings,
            "time" => FieldType::Time,
            "microtime" => FieldType::MicroTime,
            "quantity" => FieldType::Quantity,
            "intorstring" => FieldType::IntOrString,
            "raw" => FieldType::Raw,
            message => FieldType::Message(message),
        }
    }

    pub(super) fn is_varint(self) -> bool {
        matches!(self, FieldType::Bool | FieldType::Int32 | FieldType::Int64)
    }
}
