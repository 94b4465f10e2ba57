//! Expands a short input into a protobuf message that no encoder would write.
//!
//! The input is a list of choices. They first fill a message as its schema says, so that most messages pass validation,
//! and then add mutations at any level: competing and unknown fields, other wire types, groups, depth and width. Tests
//! include this file too, so it depends only on the schemas.

use ringd_proto::schema::{Field, FieldInfo, Kind, Schema};

/// The levels that are filled choice by choice. Deeper messages come from [`Generator::nested`].
const LEVELS_MAX: usize = 6;
/// Few and related, so that one request meets the keys and names of another.
const WORDS: [&str; 12] = ["a", "b", "a/1", "a/2", "a0", "k", "l", "z", "\0", "", "root", "user"];
const EXTREMES: [u64; 6] = [u64::MAX, u64::MAX >> 1, 1 << 63, u32::MAX as u64, 1 << 31, 1 << 62];

/// An input, read as choices. After its end every choice is 0, which stands for the plainest option.
pub struct Choices<'a>(pub &'a [u8]);

impl<'a> Choices<'a> {
    pub fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or(0)
    }

    /// A number below `bound`, which is at most 256.
    pub fn below(&mut self, bound: usize) -> usize {
        usize::from(self.byte()) % bound.max(1)
    }

    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == count - 1
    }

    pub fn pick<'o, T>(&mut self, options: &'o [T]) -> &'o T {
        &options[self.below(options.len())]
    }

    /// A size of at most `max`. All orders of magnitude are equally likely.
    pub fn size(&mut self, max: usize) -> usize {
        let power = 1 << self.below(max.max(1).ilog2() as usize + 1);
        (power + power * self.below(256) / 256).min(max)
    }

    /// Some bytes of the input itself.
    pub fn literal(&mut self) -> &'a [u8] {
        let length = self.below(32).min(self.0.len());
        self.0.split_off(..length).unwrap_or_default()
    }

    /// A short pattern, repeated to at most `max` bytes.
    pub fn run(&mut self, max: usize) -> Vec<u8> {
        let length = self.size(max);
        let pattern = Vec::from_iter((0..=self.below(3)).map(|_| self.byte()));
        let mut run = pattern.repeat(length.div_ceil(pattern.len()));
        run.truncate(length);
        run
    }
}

pub fn varint(mut value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
    bytes
}

fn key(number: u32, wire_type: u8) -> Vec<u8> {
    varint(u64::from(number) << 3 | u64::from(wire_type))
}

pub fn integer(number: u32, value: u64) -> Vec<u8> {
    [key(number, 0), varint(value)].concat()
}

pub fn delimited(number: u32, body: &[u8]) -> Vec<u8> {
    [&key(number, 2), &varint(body.len() as u64), body].concat()
}

/// Writes messages.
#[derive(Default)]
pub struct Generator {
    /// Strings and numbers that mean something to the receiver, such as its IDs.
    pub words: Vec<String>,
    pub numbers: Vec<u64>,
}

impl Generator {
    /// A message of at most `room` bytes.
    pub fn message(&self, choices: &mut Choices, schema: &'static Schema, room: usize) -> Vec<u8> {
        self.message_at(choices, schema, room, 0)
    }

    pub fn number(&self, choices: &mut Choices) -> u64 {
        match choices.below(8) {
            3 | 4 if !self.numbers.is_empty() => *choices.pick(&self.numbers),
            5 => choices.size(1 << 40) as u64,
            6 => choices.pick(&EXTREMES).wrapping_sub(choices.below(2) as u64),
            7 => 0,
            _ => 1 + choices.below(4) as u64,
        }
    }

    pub fn text(&self, choices: &mut Choices, room: usize) -> Vec<u8> {
        match choices.below(16) {
            10..=12 if !self.words.is_empty() => choices.pick(&self.words).clone().into(),
            13 => choices.literal().into(),
            14 => choices.run(room),
            _ => choices.pick(&WORDS).as_bytes().into(),
        }
    }

    fn message_at(&self, choices: &mut Choices, schema: &'static Schema, room: usize, level: usize) -> Vec<u8> {
        if level > LEVELS_MAX {
            return Vec::new();
        }
        let mutations = *choices.pick(&[0, 0, 0, 0, 0, 1, 1, 2]);
        let mut parts = Vec::new();
        let mut left = room;
        for (field, info) in present_fields(choices, schema) {
            let part = self.field(choices, field, info, left, level);
            if part.len() <= left {
                left -= part.len();
                parts.push(part);
            }
        }
        for _ in 0..mutations {
            let part = self.mutation(choices, schema, left, level);
            if part.len() <= left {
                left -= part.len();
                parts.insert(choices.below(parts.len() + 1), part);
            }
        }
        parts.concat()
    }

    fn field(&self, choices: &mut Choices, field: &Field, info: &FieldInfo, room: usize, level: usize) -> Vec<u8> {
        let number = field.number();
        // The key and the length take the rest.
        let room = room.saturating_sub(8);
        match (field.child(), info.kind) {
            (Some(child), _) => delimited(number, &self.message_at(choices, child, room, level + 1)),
            (_, Kind::String | Kind::Bytes | Kind::Message) => delimited(number, &self.text(choices, room)),
            (_, Kind::Bool) => integer(number, 1),
            (_, Kind::Enum(values)) if !choices.one_in(8) => integer(number, choices.pick(values).0 as u64),
            _ => integer(number, self.number(choices)),
        }
    }

    /// Bytes to insert between the fields of a message.
    fn mutation(&self, choices: &mut Choices, schema: &'static Schema, room: usize, level: usize) -> Vec<u8> {
        let kind = choices.below(12);
        let known = schema.fields().nth(choices.below(schema.fields().count()));
        match (kind, known) {
            (0 | 1, Some((field, info))) => self.field(choices, field, info, room, level),
            (2 | 3, Some((field, info))) => {
                let one = self.field(choices, field, info, room, level);
                one.repeat(choices.size(room / one.len()))
            }
            (4 | 5, _) => self.nested(choices, schema, room, level),
            (6, Some((field, _))) => self.untyped(choices, field.number(), room),
            (7, Some((field, _))) => delimited(field.number(), &[]).repeat(choices.size(room / 2)),
            (8, _) => choices.literal().into(),
            (9, _) => choices.run(room),
            _ => {
                let number = choices.size(1 << 29) as u32;
                self.untyped(choices, number, room)
            }
        }
    }

    /// A field of any wire type.
    fn untyped(&self, choices: &mut Choices, number: u32, room: usize) -> Vec<u8> {
        match choices.below(7) {
            0 => integer(number, self.number(choices)),
            1 => [&key(number, 1)[..], &self.number(choices).to_le_bytes()].concat(),
            2 => delimited(number, &self.text(choices, room)),
            3 => {
                let depth = choices.size(room / 2);
                [key(number, 3).repeat(depth), key(number, 4).repeat(depth)].concat()
            }
            4 => {
                // A key with needless continuation bytes.
                let start = key(number, 0).iter().map(|byte| byte | 0x80).collect();
                [start, vec![0x80; choices.below(10)], vec![0, 1]].concat()
            }
            5 => [key(number, 5), vec![choices.byte(); 4]].concat(),
            _ => [key(number, 2), varint(self.number(choices))].concat(),
        }
    }

    /// A field that leads back to `schema` many times. Empty unless the type is recursive.
    fn nested(&self, choices: &mut Choices, schema: &'static Schema, room: usize, level: usize) -> Vec<u8> {
        let cycles = paths(schema, schema, 3);
        if cycles.is_empty() {
            return Vec::new();
        }
        let cycle = choices.pick(&cycles);
        let depth = choices.size(room / (4 * cycle.len()));
        // Written backwards, because each length depends on all that follows it.
        let mut bytes = self.message_at(choices, schema, room, level + 1);
        bytes.reverse();
        for number in cycle.iter().cycle().take(depth * cycle.len()) {
            bytes.extend(varint(bytes.len() as u64).iter().rev());
            bytes.extend(key(*number, 2).iter().rev());
        }
        bytes.reverse();
        bytes
    }
}

/// The fields that an encoder might write. The first string is most often a key or a name, which requests need.
fn present_fields(choices: &mut Choices, schema: &'static Schema) -> Vec<(&'static Field, &'static FieldInfo)> {
    let (alternatives, others): (Vec<_>, Vec<_>) = schema.fields().partition(|(_, info)| info.oneof.is_some());
    let is_text = |info: &FieldInfo| matches!(info.kind, Kind::Bytes | Kind::String);
    let required = others.iter().position(|(_, info)| is_text(info)).unwrap_or(0);
    let mut present = Vec::new();
    for (position, (field, info)) in others.into_iter().enumerate() {
        let count = match info.kind {
            _ if info.is_list => *choices.pick(&[0, 1, 1, 2]),
            _ if position == required => usize::from(!choices.one_in(16)),
            Kind::Bytes | Kind::String | Kind::Message => choices.below(2),
            _ => usize::from(choices.one_in(4)),
        };
        present.extend(std::iter::repeat_n((field, info), count));
    }
    if !alternatives.is_empty() {
        present.push(*choices.pick(&alternatives));
    }
    present
}

/// The field numbers that lead from one type to another in at most `steps`, innermost first.
fn paths(from: &'static Schema, to: &'static Schema, steps: usize) -> Vec<Vec<u32>> {
    let mut found = Vec::new();
    for (field, _) in from.fields() {
        let inner = match field.child() {
            Some(child) if child.is(to) => vec![Vec::new()],
            Some(child) if steps > 1 => paths(child, to, steps - 1),
            _ => continue,
        };
        found.extend(inner.into_iter().map(|path| [path, vec![field.number()]].concat()));
    }
    found
}
