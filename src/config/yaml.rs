//! Parses YAML as etcd does, by the rules of YAML 1.1: `yes` and `off` are booleans, `8_589_934_592` is a number and
//! `010` is eight. Where a string is expected, scalars keep their literal text. Tracks line numbers, and knows nothing
//! about flags.

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Maximum nesting depth of lists and mappings. No setting is nested deeper than four levels.
const DEPTH_MAX: usize = 32;

/// A node of a YAML document.
#[derive(Debug)]
pub(crate) enum Node {
    /// A YAML scalar: a string, number, boolean or null.
    Scalar(Scalar),
    /// A YAML sequence.
    List(Vec<Rc<Node>>),
    /// A YAML mapping: keys with their values.
    Mapping(Vec<Entry>),
}

/// One key and value of a YAML mapping.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// The key as written.
    pub key: String,
    /// The key's line number, starting at 1.
    pub line: usize,
    /// The key's value.
    pub value: Rc<Node>,
    /// Whether the value is or contains an anchor, and so may be read elsewhere.
    pub has_anchor: bool,
}

/// A YAML scalar, not yet interpreted as a string, number or boolean.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Scalar {
    /// The scalar as written, without its quotes.
    pub text: String,
    /// Whether the scalar was quoted, which makes it a string.
    pub is_quoted: bool,
}

/// The first YAML document of a file.
#[derive(Debug)]
pub(crate) struct Document {
    /// The YAML document's root node.
    pub root: Rc<Node>,
    /// The line at which a second document starts. That document is ignored.
    pub second: Option<usize>,
}

/// Why a text is not valid YAML.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum YamlError {
    #[error("line {line}: {problem}")]
    Syntax { line: usize, problem: String },
    #[error("line {line}: lists and mappings are nested too deeply")]
    TooDeep { line: usize },
    #[error("line {line}: recursive alias")]
    RecursiveAlias { line: usize },
    #[error("line {line}: a value is missing")]
    MissingValue { line: usize },
    #[error("line {line}: a key must be a scalar")]
    ComplexKey { line: usize },
    #[error("line {line}: `<<` requires a mapping or list of mappings")]
    InvalidMerge { line: usize },
    /// Another error, in a text that has a likely cause of it.
    #[error("{problem}; line {line} has a no-break space, replace it with a normal one")]
    NoBreakSpace { problem: Box<YamlError>, line: usize },
}

/// Reads the first YAML document of a text. The error names the line.
pub(crate) fn parse(text: &str) -> Result<Document, YamlError> {
    load(text).map_err(|problem| {
        // A no-break space, often pasted from a web page, looks like a normal space.
        match text.lines().position(|line| line.contains('\u{a0}')) {
            Some(before) => YamlError::NoBreakSpace {
                problem: Box::new(problem),
                line: before + 1,
            },
            None => problem,
        }
    })
}

fn load(text: &str) -> Result<Document, YamlError> {
    let mut loader = DocumentBuilder {
        parser: Parser::new_from_str(text),
        anchors: BTreeMap::new(),
        line: 1,
    };
    let mut root = Rc::new(Node::Scalar(Scalar::default()));
    loop {
        match loader.next()? {
            Event::StreamEnd => return Ok(Document { root, second: None }),
            Event::StreamStart | Event::DocumentStart(_) | Event::Nothing => {}
            Event::DocumentEnd => break,
            event => root = loader.node(event, 0)?,
        }
    }
    let second = match loader.next()? {
        Event::DocumentStart(_) => Some(loader.line),
        _ => None,
    };
    Ok(Document { root, second })
}

struct DocumentBuilder<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// Anchored nodes, for resolving aliases.
    anchors: BTreeMap<usize, Rc<Node>>,
    /// The line number of the last parser event.
    line: usize,
}

impl<'a> DocumentBuilder<'a> {
    fn next(&mut self) -> Result<Event<'a>, YamlError> {
        match self.parser.next_event() {
            Some(Ok((event, span))) => {
                self.line = span.start.line();
                Ok(event)
            }
            Some(Err(error)) => Err(YamlError::Syntax {
                line: error.marker().line(),
                problem: error.info().to_string(),
            }),
            None => Ok(Event::StreamEnd),
        }
    }

    /// Parses the YAML node that starts with the parser event `event`.
    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<Rc<Node>, YamlError> {
        let line = self.line;
        if depth > DEPTH_MAX {
            return Err(YamlError::TooDeep { line });
        }
        let (node, anchor) = match event {
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).cloned();
                return node.ok_or(YamlError::RecursiveAlias { line });
            }
            Event::Scalar(text, style, anchor, tag) => {
                // `!!str` acts like quotes. Other tags are ignored.
                let is_quoted = style != ScalarStyle::Plain || tag.is_some_and(|tag| tag.suffix == "str");
                let text = text.into_owned();
                (Node::Scalar(Scalar { text, is_quoted }), anchor)
            }
            Event::SequenceStart(anchor, _) => (Node::List(self.list(depth)?), anchor),
            Event::MappingStart(anchor, _) => (Node::Mapping(self.mapping(depth)?), anchor),
            _ => return Err(YamlError::MissingValue { line }),
        };
        let node = Rc::new(node);
        if anchor > 0 {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<Vec<Rc<Node>>, YamlError> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(items),
                event => items.push(self.node(event, depth + 1)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Vec<Entry>, YamlError> {
        let mut entries: Vec<Entry> = Vec::new();
        // Keys set by a YAML merge (`<<`). A later key overrides such an entry without a warning.
        let mut merged = BTreeSet::new();
        loop {
            let event = self.next()?;
            let line = self.line;
            if matches!(event, Event::MappingEnd) {
                return Ok(entries);
            }
            let key = self.node(event, depth + 1)?;
            let Node::Scalar(key) = &*key else {
                return Err(YamlError::ComplexKey { line });
            };
            let anchors = self.anchors.len();
            let value = self.next()?;
            let value = self.node(value, depth + 1)?;
            let is_merge = key.text == "<<" && !key.is_quoted;
            let key = key.text.clone();
            let added = if is_merge {
                merge(&value).ok_or(YamlError::InvalidMerge { line })?
            } else {
                let has_anchor = self.anchors.len() > anchors;
                vec![Entry {
                    key,
                    line,
                    value,
                    has_anchor,
                }]
            };
            for entry in added {
                if merged.remove(&entry.key) {
                    entries.retain(|earlier| earlier.key != entry.key);
                }
                if is_merge {
                    merged.insert(entry.key.clone());
                }
                entries.push(entry);
            }
        }
    }
}

/// The entries that `<<: value` merges. In a list, the first mapping with a key wins. As in etcd's parser, and unlike
/// in the YAML specification, they also override keys that precede the `<<`.
fn merge(value: &Rc<Node>) -> Option<Vec<Entry>> {
    let sources = match &**value {
        Node::List(items) => &items[..],
        _ => std::slice::from_ref(value),
    };
    let mut by_key = BTreeMap::new();
    for source in sources.iter().rev() {
        let Node::Mapping(entries) = &**source else {
            return None;
        };
        by_key.extend(entries.iter().map(|entry| (&entry.key, entry)));
    }
    Some(by_key.into_values().cloned().collect())
}

impl Scalar {
    /// Whether the value is null.
    pub(crate) fn is_null(&self) -> bool {
        !self.is_quoted && matches!(self.text.as_str(), "" | "~" | "null" | "Null" | "NULL")
    }

    /// The scalar as a boolean: `true`, `yes`, `on`, and their opposites.
    pub(crate) fn boolean(&self) -> Option<bool> {
        match self.text.as_str() {
            _ if self.is_quoted => None,
            "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => Some(true),
            "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => Some(false),
            _ => None,
        }
    }
}

/// A whole number as Go and YAML 1.1 read it, in any of its forms: `8_589_934_592`, `8.589934592e+09`, `0x10`, `010`.
pub(crate) fn integer(text: &str) -> Option<i128> {
    let text = text.replace('_', "").to_ascii_lowercase();
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, text.strip_prefix('+').unwrap_or(&text)),
    };
    if !digits.starts_with(|first: char| first.is_ascii_digit()) {
        return None;
    }
    let (in_base, base) = match digits.as_bytes() {
        [b'0', b'x', ..] => (&digits[2..], 16),
        [b'0', b'o', ..] => (&digits[2..], 8),
        [b'0', b'b', ..] => (&digits[2..], 2),
        [b'0', _, ..] => (&digits[1..], 8),
        _ => (digits, 10),
    };
    if let Ok(number) = u64::from_str_radix(in_base, base) {
        return Some(sign * i128::from(number));
    }
    let number: f64 = digits.parse().ok()?;
    (number.fract() == 0.0).then_some(sign * number as i128)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scalars_follow_yaml_1_1() {
        let scalar = |text: &str, is_quoted| Scalar {
            text: text.to_string(),
            is_quoted,
        };
        for (text, expected) in [("yes", Some(true)), ("Off", Some(false)), ("maybe", None), ("1", None)] {
            assert_eq!(scalar(text, false).boolean(), expected, "{text}");
            assert_eq!(scalar(text, true).boolean(), None);
        }
        assert!(scalar("~", false).is_null() && !scalar("", true).is_null());
        for (text, expected) in [
            ("8_589_934_592", Some(8_589_934_592)),
            ("8.589934592e+09", Some(8_589_934_592)),
            ("010", Some(8)),
            ("0x10", Some(16)),
            ("-7", Some(-7)),
            ("0", Some(0)),
            ("08", Some(8)),
            ("1.5", None),
            ("1h", None),
            ("10.0.0.1", None),
            ("-", None),
            ("inf", None),
            ("", None),
        ] {
            assert_eq!(integer(text), expected, "{text}");
        }
    }

    #[test]
    fn line_numbers_and_second_document_are_reported() {
        let document = parse("# first\n---\na: 1\nb:\n  c: [x, y]\n---\nd: 1\n").unwrap();
        let Node::Mapping(entries) = &*document.root else {
            panic!("{document:?}");
        };
        let lines: Vec<_> = entries.iter().map(|entry| (entry.key.as_str(), entry.line)).collect();
        assert_eq!(lines, [("a", 3), ("b", 4)]);
        assert_eq!(document.second, Some(6));
        assert!(parse("a: 1\nb: [1\n").unwrap_err().to_string().starts_with("line "));
        assert!(parse("a: 1\n<<: [b]\n").unwrap_err().to_string().contains("line 2"));
        assert!(
            parse("name:\u{a0}one\na: 1\n")
                .unwrap_err()
                .to_string()
                .ends_with("line 1 has a no-break space, replace it with a normal one")
        );
        assert!(parse(&"[".repeat(10_000)).is_err());
        assert!(matches!(&*parse("").unwrap().root, Node::Scalar(scalar) if scalar.is_null()));
    }
}
