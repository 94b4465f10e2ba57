//! The built-in types of Kubernetes, from `schema.txt`, which `tests/k8s/schema` generates. It has three kinds of line:
//!
//! * `kind API_VERSION KIND MESSAGE` names the message of a stored object.
//! * `message NAME` starts a message.
//! * `NUMBER JSON_NAME SHAPE TYPE [omit]` is a field of that message. With `omit`, JSON leaves out its zero value.

use rustc_hash::FxHashMap;
use std::sync::LazyLock;

/// The message of every object's `metadata`.
const OBJECT_META: &str = "meta/v1.ObjectMeta";

pub(super) static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::parse(include_str!("schema.txt")));

#[derive(Default)]
pub(crate) struct Schema {
    /// The message of each API version and kind.
    kinds: FxHashMap<(&'static str, &'static str), MessageId>,
    ids: FxHashMap<&'static str, MessageId>,
    messages: Vec<Message>,
}

/// A position in `Schema::messages`, which saves a lookup by name for each message that is decoded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct MessageId(u16);

#[derive(Default)]
pub(crate) struct Message {
    pub name: &'static str,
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
    Message(MessageId),
}

impl Schema {
    fn parse(text: &'static str) -> Schema {
        let mut schema = Schema::default();
        let mut message = schema.id(OBJECT_META);
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["kind", api_version, kind, name] => {
                    let id = schema.id(name);
                    schema.kinds.insert((api_version, kind), id);
                }
                ["message", name] => message = schema.id(name),
                [number, name, shape, element, ref options @ ..] => {
                    let element = FieldType::parse(element).unwrap_or_else(|| FieldType::Message(schema.id(element)));
                    schema.messages[usize::from(message.0)].fields.push(Field {
                        number: number.parse().expect("a field number in schema.txt"),
                        name,
                        shape: Shape::parse(shape),
                        element,
                        omits_zero: options == ["omit"],
                    });
                }
                _ => unreachable!("invalid line in schema.txt: {line}"),
            }
        }
        schema.messages.iter_mut().for_each(Message::index);
        schema
    }

    /// A field may name a message before its definition.
    fn id(&mut self, name: &'static str) -> MessageId {
        *self.ids.entry(name).or_insert_with(|| {
            let id = u16::try_from(self.messages.len()).expect("schema.txt has fewer messages");
            self.messages.push(Message {
                name,
                ..Message::default()
            });
            MessageId(id)
        })
    }

    pub(super) fn message_of(&self, api_version: &str, kind: &str) -> Option<MessageId> {
        let kinds: &FxHashMap<(&str, &str), MessageId> = &self.kinds;
        kinds.get(&(api_version, kind)).copied()
    }

    pub(super) fn object_meta(&self) -> MessageId {
        self.ids[OBJECT_META]
    }

    pub(super) fn message(&self, id: MessageId) -> &Message {
        &self.messages[usize::from(id.0)]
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
    /// `None` for the name of a message.
    fn parse(word: &str) -> Option<FieldType> {
        Some(match word {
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
            _ => return None,
        })
    }

    pub(super) fn is_varint(self) -> bool {
        matches!(self, FieldType::Bool | FieldType::Int32 | FieldType::Int64)
    }
}
