//! Writes an object as YAML, in kubectl's layout, while it is being decoded.
//!
//! A map's entries are written as they come. The apiserver stores most of them in order, and the text of the others is
//! sorted when their map ends.

use super::limits::INDENTED_BYTES_MAX;
use super::sink::{Collection, Scalar, Sink};
use super::yaml_scalar::Text;
use std::fmt::Write;
use std::ops::Range;

const INDENT: usize = 2;
/// A longer key needs the explicit form `? KEY`. YAML's limit is 1024 characters.
const IMPLICIT_KEY_BYTES_MAX: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    Indented,
    /// Each of the object's fields is on one line.
    Flow,
}

/// A collection that has begun.
#[derive(Clone, Copy)]
struct Open {
    collection: Collection,
    is_flow: bool,
    indent: usize,
    /// Whether its first entry begins a line, instead of following a `- ` or a `: `.
    is_below_key: bool,
    is_empty: bool,
    is_sorted: bool,
    /// Whether its last key has the explicit form.
    is_explicit: bool,
    /// Where its entries begin in `Writer::entries`.
    first_entry: usize,
    /// Where their names begin in `Writer::quoted_names`.
    first_name: usize,
}

/// An entry of a map that has begun.
struct Entry {
    /// Its part of `Writer::quoted_names` if it is quoted, and otherwise of the text.
    name: Range<usize>,
    is_quoted: bool,
    /// Where its text begins, after any indentation or comma.
    start: usize,
}

impl Entry {
    #[inline]
    fn name<'a>(&self, text: &'a str, quoted_names: &'a str) -> &'a [u8] {
        &(if self.is_quoted { quoted_names } else { text }).as_bytes()[self.name.clone()]
    }
}

pub(super) struct Writer<'a> {
    text: &'a mut String,
    /// The length of `text` from which the indented layout is given up.
    text_max: usize,
    layout: Layout,
    open: Vec<Open>,
    entries: Vec<Entry>,
    quoted_names: String,
    /// The object's `apiVersion` and `kind`, where those are strings.
    pub type_names: [Option<String>; 2],
}

/// Appends the object that `send` gives a writer. If indentation would make it too large, `send` is called again.
pub(super) fn append<T>(text: &mut String, send: impl Fn(&mut Writer<'_>) -> T) -> T {
    let start = text.len();
    let mut writer = Writer::new(text, Layout::Indented);
    let result = send(&mut writer);
    if !writer.is_too_large() {
        return result;
    }
    text.truncate(start);
    send(&mut Writer::new(text, Layout::Flow))
}

impl<'a> Writer<'a> {
    /// Appends to `text`.
    fn new(text: &'a mut String, layout: Layout) -> Writer<'a> {
        Writer {
            text_max: match layout {
                Layout::Indented => text.len() + INDENTED_BYTES_MAX,
                Layout::Flow => usize::MAX,
            },
            text,
            layout,
            open: Vec::with_capacity(16),
            entries: Vec::with_capacity(64),
            quoted_names: String::with_capacity(1024),
            type_names: [None, None],
        }
    }

    /// If so, the text is unusable, and the object needs [`Layout::Flow`].
    fn is_too_large(&self) -> bool {
        self.text.len() > self.text_max
    }

    #[inline]
    fn pad(&mut self, width: usize) {
        const SPACES: &str = "                                ";
        if self.is_too_large() {
            return;
        }
        // A copy of a fixed length needs no call.
        let end = self.text.len() + width;
        while self.text.len() < end {
            self.text.push_str(SPACES);
        }
        self.text.truncate(end);
    }

    /// Writes what precedes the next entry or item of the innermost collection.
    #[inline]
    fn separate(&mut self) {
        let Some(open) = self.open.last_mut() else { return };
        let is_first = std::mem::take(&mut open.is_empty);
        let open = *open;
        if open.is_flow {
            if !is_first {
                self.text.push_str(", ");
            }
        } else if !is_first {
            self.pad(open.indent);
        } else if open.is_below_key {
            // This replaces the space after the colon.
            self.text.pop();
            self.text.push('\n');
            self.pad(open.indent);
        }
    }

    /// Writes what precedes a value, and returns the collection that it is in.
    #[inline]
    fn begin_value(&mut self) -> Option<Open> {
        let parent = *self.open.last()?;
        if parent.collection == Collection::List {
            self.separate();
            if !parent.is_flow {
                self.text.push_str("- ");
            }
        }
        Some(parent)
    }

    #[inline]
    fn end_value(&mut self) {
        if self.open.last().is_none_or(|parent| !parent.is_flow) {
            self.text.push('\n');
        }
    }

    /// Notes a value of the object itself.
    fn note_type(&mut self, value: Option<&str>) {
        let name = self
            .entries
            .last()
            .map(|entry| entry.name(self.text, &self.quoted_names));
        if let Some(at) = ["apiVersion", "kind"]
            .into_iter()
            .position(|wanted| Some(wanted.as_bytes()) == name)
        {
            self.type_names[at] = value.map(str::to_string);
        }
    }

    /// Sorts the text of a map's entries by name, and keeps only the last with each name.
    #[cold]
    fn sort(&mut self, map: Open) {
        let separator = if map.is_flow {
            ", ".to_string()
        } else {
            " ".repeat(map.indent)
        };
        let entries = &self.entries[map.first_entry..];
        let ends = (entries[1..].iter().map(|next| next.start - separator.len())).chain([self.text.len()]);
        let part =
            |(entry, end): (&Entry, usize)| (entry.name(self.text, &self.quoted_names), &self.text[entry.start..end]);
        let mut parts = Vec::from_iter(entries.iter().zip(ends).map(part));
        parts.reverse();
        parts.sort_by_key(|(name, _)| *name);
        parts.dedup_by_key(|(name, _)| *name);
        let sorted = Vec::from_iter(parts.into_iter().map(|(_, text)| text)).join(&separator);
        self.text.truncate(entries[0].start);
        self.text.push_str(&sorted);
    }
}

impl Sink for Writer<'_> {
    #[inline]
    fn scalar(&mut self, scalar: Scalar<'_>) {
        let indent = self.begin_value().map_or(0, |parent| parent.indent + INDENT);
        if self.open.len() == 1 {
            self.note_type(if let Scalar::String(string) = &scalar {
                Some(string)
            } else {
                None
            });
        }
        match scalar {
            Scalar::Null => self.text.push_str("null"),
            Scalar::Bool(value) => self.text.push_str(if value { "true" } else { "false" }),
            Scalar::Number(number) => _ = write!(self.text, "{number}"),
            // Commas and brackets would end a plain string there.
            Scalar::String(string) if self.layout == Layout::Flow => Text::of(&string).write_quoted(self.text),
            Scalar::String(string) => match Text::of(&string) {
                scalar if scalar.fits_literal_block() => {
                    self.text.push_str(if string.ends_with('\n') { "|" } else { "|-" });
                    for line in string.lines() {
                        self.text.push('\n');
                        self.pad(if line.is_empty() { 0 } else { indent });
                        self.text.push_str(line);
                    }
                }
                scalar => scalar.write(self.text),
            },
        }
        self.end_value();
    }

    #[inline]
    fn begin(&mut self, collection: Collection) {
        let parent = self.begin_value();
        if self.open.len() == 1 {
            self.note_type(None);
        }
        let is_below_key = parent.is_some_and(|parent| parent.collection == Collection::Map && !parent.is_explicit);
        let is_flow = parent.is_some() && self.layout == Layout::Flow;
        if is_flow {
            self.text.push(if collection == Collection::Map { '{' } else { '[' });
        }
        // kubectl does not indent a list below its key.
        let step = if is_below_key && collection == Collection::List {
            0
        } else {
            INDENT
        };
        self.open.push(Open {
            collection,
            is_flow,
            indent: parent.map_or(0, |parent| parent.indent + step),
            is_below_key,
            is_empty: true,
            is_sorted: true,
            is_explicit: false,
            first_entry: self.entries.len(),
            first_name: self.quoted_names.len(),
        });
    }

    #[inline]
    fn name(&mut self, name: &str) {
        self.separate();
        let Some(map) = self.open.last_mut() else { return };
        if let Some(previous) = self.entries[map.first_entry..].last() {
            let previous = previous.name(self.text, &self.quoted_names);
            // Names are short and differ early, so a loop is faster than a call of memcmp.
            map.is_sorted &= previous.iter().copied().lt(name.bytes());
        }
        let start = self.text.len();
        let scalar = Text::of(name);
        // A long name moves when it gets its `? `.
        let is_quoted = map.is_flow || !scalar.is_plain() || name.len() > IMPLICIT_KEY_BYTES_MAX;
        let name_start = if is_quoted { self.quoted_names.len() } else { start };
        self.entries.push(Entry {
            name: name_start..name_start + name.len(),
            is_quoted,
            start,
        });
        if !is_quoted {
            map.is_explicit = false;
            self.text.push_str(name);
            return self.text.push_str(": ");
        }
        self.quoted_names.push_str(name);
        if map.is_flow {
            scalar.write_quoted(self.text);
        } else {
            scalar.write(self.text);
        }
        map.is_explicit = self.text.len() - start > IMPLICIT_KEY_BYTES_MAX;
        let map = *map;
        if map.is_explicit {
            self.text.insert_str(start, "? ");
            if !map.is_flow {
                self.text.push('\n');
                self.pad(map.indent);
            }
        }
        self.text.push_str(": ");
    }

    #[inline]
    fn end(&mut self) {
        let Some(open) = self.open.pop() else { return };
        if !open.is_sorted && !self.is_too_large() {
            self.sort(open);
        }
        self.quoted_names.truncate(open.first_name);
        self.entries.truncate(open.first_entry);
        let is_map = open.collection == Collection::Map;
        if open.is_flow {
            self.text.push(if is_map { '}' } else { ']' });
        } else if open.is_empty {
            self.text.push_str(if is_map { "{}" } else { "[]" });
        } else {
            return;
        }
        self.end_value();
    }

    #[inline]
    fn empty_map(&mut self) {
        self.begin_value();
        if self.open.len() == 1 {
            self.note_type(None);
        }
        self.text.push_str("{}");
        self.end_value();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sink::{send_json, send_value};
    use serde_json::Value;

    #[test]
    fn unsorted_and_repeated_names_are_written_like_the_sorted_map() {
        let long = "k".repeat(1001);
        let inner =
            format!(r#"{{"z": [{{"b": "x\ny", "a": {{}}}}, []], "{long}": {{"d": 1, "c": "it's\""}}, "z": [[2]]}}"#);
        let json = format!(r#"{{"b": [{{"y": "x\ny\n", "x": {inner}}}], "a": 1, "c": {inner}, "a": null}}"#);
        let sorted: Value = serde_json::from_str(&json).unwrap();
        for layout in [Layout::Indented, Layout::Flow] {
            let [mut found, mut expected] = [(); 2].map(|()| String::new());
            send_json(json.as_bytes(), &mut Writer::new(&mut found, layout)).unwrap();
            send_value(&sorted, &mut Writer::new(&mut expected, layout));
            assert_eq!(found, expected);
            assert!(
                found.starts_with("a: null\nb:") && found.contains(r#"'it''s"'"#),
                "{found}"
            );
        }
    }
}
