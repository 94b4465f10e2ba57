//! Decides what differs in a key, and prints it.

use base64::prelude::{BASE64_STANDARD, Engine};
use ringctl_kubernetes::diff::{ManagedFields, diff};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::go;
use ringctl_source::{KeyState, Merged};
use ringd_client::proto::KeyValue;
use serde_json::{Value, json};

/// What `--compare` can add to the values: its word, the field's name, and the field.
type Field = (&'static str, &'static str, fn(&KeyValue) -> i64);
const FIELDS: [Field; 4] = [
    ("revisions", "create_revision", |pair| pair.create_revision),
    ("revisions", "mod_revision", |pair| pair.mod_revision),
    ("versions", "version", |pair| pair.version),
    ("leases", "lease", |pair| pair.lease),
];

#[derive(Default)]
pub(crate) struct Counts {
    pub added: u64,
    pub removed: u64,
    pub changed: u64,
    pub equal: u64,
}

impl Counts {
    pub(super) fn differences(&self) -> u64 {
        self.added + self.removed + self.changed
    }
}

pub(crate) struct Report {
    fields: Vec<Field>,
    shows_values: bool,
    is_json: bool,
    pub counts: Counts,
    /// The output that has not been written yet.
    pub text: String,
}

impl Report {
    /// `compared` has the values of `--compare`.
    pub(super) fn new(compared: &[String], shows_values: bool, is_json: bool) -> Result<Report> {
        let words = ringd_config::input::list(&compared.join(","));
        let is_known = |word: &&String| *word == "all" || FIELDS.iter().any(|(known, ..)| known == word);
        if let Some(word) = words.iter().find(|word| !is_known(word)) {
            return Err(Failure::bad_arguments(format!(
                "invalid --compare {}: expected revisions, versions, leases or all; values are always compared",
                go::quote(word)
            )));
        }
        let is_named = |(named, ..): &Field| words.iter().any(|word| word == named || word == "all");
        Ok(Report {
            fields: FIELDS.into_iter().filter(is_named).collect(),
            shows_values,
            is_json,
            counts: Counts::default(),
            text: String::new(),
        })
    }

    /// Takes the name and the revision of each source.
    pub(super) fn begin(&mut self, sources: [(&str, i64); 2]) {
        if self.is_json {
            let [a, b] = sources.map(|(name, revision)| json!({"source": name, "revision": revision}));
            self.text += &format!("{{\"a\":{a},\"b\":{b},\"differences\":[");
        }
    }

    pub(super) fn add(&mut self, merged: &Merged<KeyState<'_>>) -> Result {
        let is_first = self.counts.differences() == 0;
        let (kind, count, key, states, changes) = match merged {
            Merged::OnlyFirst(a) => ("removed", &mut self.counts.removed, a, [Some(a), None], Vec::new()),
            Merged::OnlySecond(b) => ("added", &mut self.counts.added, b, [None, Some(b)], Vec::new()),
            Merged::Both(a, b) => {
                let changes = changes(&self.fields, a, b);
                if changes.is_empty() {
                    self.counts.equal += 1;
                    return Ok(());
                }
                ("changed", &mut self.counts.changed, a, [Some(a), Some(b)], changes)
            }
        };
        *count += 1;
        let value = |state: Option<&KeyState<'_>>| state.filter(|_| self.shows_values).map(KeyState::value).transpose();
        let values = [value(states[0])?, value(states[1])?];
        let diff =
            (values[0] != values[1]).then(|| diff(values[0].as_deref(), values[1].as_deref(), ManagedFields::Folded));
        if !self.is_json {
            let texts = Vec::from_iter(changes.into_iter().map(|(_, text)| text));
            // Without --compare, it goes without saying that the value has changed.
            let details = if texts.is_empty() || self.fields.is_empty() {
                String::new()
            } else {
                format!(": {}", texts.join(", "))
            };
            let key = go::quote(&key.pair.key);
            self.text += &format!("{kind:<7} {key}{details}\n{}", diff.unwrap_or_default());
            return Ok(());
        }
        let mut object = json!({"kind": kind, "key": BASE64_STANDARD.encode(&key.pair.key)});
        for ((side, state), value) in ["a", "b"].into_iter().zip(states).zip(&values) {
            object[side] = state.map_or(Value::Null, |state| to_json(state, value.as_deref()));
        }
        object["fields"] = changes.iter().map(|(name, _)| *name).collect();
        if let Some(diff) = diff {
            object["diff"] = diff.into();
        }
        self.text += &format!("{}\n{object}", if is_first { "" } else { "," });
        Ok(())
    }

    /// Only a comparison that has reached its end yields valid JSON.
    pub(super) fn end(&mut self) {
        let Counts {
            added,
            removed,
            changed,
            equal,
        } = self.counts;
        if self.is_json {
            self.text +=
                &format!("\n],\"added\":{added},\"removed\":{removed},\"changed\":{changed},\"equal\":{equal}}}\n");
        }
    }
}

/// The name and a description of each field that differs.
fn changes(fields: &[Field], a: &KeyState<'_>, b: &KeyState<'_>) -> Vec<(&'static str, String)> {
    let mut changes = Vec::new();
    if (a.digest, a.value_bytes) != (b.digest, b.value_bytes) {
        changes.push(("value", "value".to_string()));
    }
    for &(_, name, field) in fields {
        let (old, new) = (field(&a.pair), field(&b.pair));
        if old != new && name == "lease" {
            changes.push((name, format!("{name} {old:x} -> {new:x}")));
        } else if old != new {
            changes.push((name, format!("{name} {old} -> {new}")));
        }
    }
    changes
}

/// The names and the base64 encoding are those of `get -w json`.
fn to_json(state: &KeyState<'_>, value: Option<&[u8]>) -> Value {
    let mut object = json!({"size": state.value_bytes});
    for (_, name, field) in FIELDS {
        object[name] = field(&state.pair).into();
    }
    if let Some(value) = value {
        object["value"] = BASE64_STANDARD.encode(value).into();
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(value: &'static str, mod_revision: i64, lease: i64) -> KeyState<'static> {
        KeyState::of(KeyValue {
            key: "k\x1b".into(),
            value: value.into(),
            create_revision: 2,
            mod_revision,
            version: mod_revision - 1,
            lease,
        })
    }

    #[test]
    fn only_the_named_fields_count() {
        for (compared, new, expected) in [
            ("", state("old", 3, 26), ""),
            ("", state("new", 2, 0), "changed \"k\\x1b\"\n"),
            ("leases", state("old", 3, 0), ""),
            ("leases", state("old", 3, 26), ": lease 0 -> 1a\n"),
            (
                "versions,revisions",
                state("old", 3, 26),
                ": mod_revision 2 -> 3, version 1 -> 2\n",
            ),
            ("all", state("new", 2, 1), ": value, lease 0 -> 1\n"),
        ] {
            let mut report = Report::new(&[compared.to_string()], false, false).unwrap();
            report.add(&Merged::Both(state("old", 2, 0), new)).unwrap();
            assert!(report.text.ends_with(expected), "{compared}: {}", report.text);
            assert_eq!(report.counts.equal == 1, expected.is_empty(), "{compared}");
        }
    }

    #[test]
    fn values_are_shown_only_on_request() {
        for (shows_values, is_json) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut report = Report::new(&[], shows_values, is_json).unwrap();
            report.begin([("a", 1), ("b", 2)]);
            report.add(&Merged::OnlyFirst(state("secret", 2, 0))).unwrap();
            report.add(&Merged::OnlySecond(state("secret", 2, 0))).unwrap();
            report.end();
            let text = report.text;
            assert_eq!(text.contains("secret"), shows_values, "{text}");
            assert_eq!(text.contains("c2VjcmV0"), shows_values && is_json, "{text}");
            assert_eq!(serde_json::from_str::<Value>(&text).is_ok(), is_json, "{text}");
        }
    }
}
