//! The losses of a salvage, and how they are printed.

use crate::output::{self, Format};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::error::Error;
use std::ops::RangeInclusive;

/// The kind of a loss. Scripts parse the names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LossKind {
    /// A key that existed, and is not in the backup.
    Key,
    /// A key that may have had another value, or may or may not have existed.
    Uncertain,
    /// An earlier value of a key.
    History,
    /// Records of unknown keys.
    Revisions,
    /// WAL entries.
    Entries,
    /// Rows of a small tree.
    Table,
    Lease,
    User,
    Role,
}

impl LossKind {
    fn name(self) -> &'static str {
        match self {
            LossKind::Key => "lost",
            LossKind::Uncertain => "uncertain",
            LossKind::History => "history",
            LossKind::Revisions => "revisions",
            LossKind::Entries => "entries",
            LossKind::Table => "table",
            LossKind::Lease => "lease",
            LossKind::User => "user",
            LossKind::Role => "role",
        }
    }
}

enum Subject {
    Key(Vec<u8>),
    /// Revisions or raft indexes; the last one may be unknown.
    Span(u64, Option<u64>),
}

pub(crate) struct Loss {
    kind: LossKind,
    subject: Subject,
    reason: String,
}

impl Loss {
    /// The loss of a key, or of something else with a name.
    pub(super) fn of_key(kind: LossKind, key: &[u8], reason: impl Into<String>) -> Loss {
        let (subject, reason) = (Subject::Key(key.to_vec()), reason.into());
        Loss { kind, subject, reason }
    }

    pub(super) fn of_span(kind: LossKind, span: RangeInclusive<u64>, reason: impl Into<String>) -> Loss {
        let (subject, reason) = (Subject::Span(*span.start(), Some(*span.end())), reason.into());
        Loss { kind, subject, reason }
    }

    /// The loss of all WAL entries from `first` on, if there were any.
    pub(super) fn of_end(first: u64, reason: String) -> Loss {
        let (kind, subject) = (LossKind::Entries, Subject::Span(first, None));
        Loss { kind, subject, reason }
    }

    /// Roughly how many keys the loss affects, to choose between two results.
    pub(super) fn weight(&self) -> u64 {
        match (self.kind, &self.subject) {
            (LossKind::Table, _) => u32::MAX.into(),
            (_, Subject::Span(first, Some(last))) => last.saturating_sub(*first).saturating_add(1),
            _ => 1,
        }
    }

    fn line(&self) -> String {
        let subject = match &self.subject {
            Subject::Key(key) => key.escape_ascii().to_string(),
            Subject::Span(first, None) => format!("{first}-"),
            Subject::Span(first, Some(last)) => format!("{first}-{last}"),
        };
        format!("{}\t{subject}\t{}\n", self.kind.name(), self.reason)
    }

    fn json(&self) -> Value {
        let (kind, reason) = (self.kind.name(), &self.reason);
        match &self.subject {
            Subject::Key(key) => json!({"kind": kind, "key": BASE64_STANDARD.encode(key), "reason": reason}),
            Subject::Span(first, last) => json!({"kind": kind, "first": first, "last": last, "reason": reason}),
        }
    }
}

/// Prints a line for each loss, or a JSON array with an object on each line.
pub(super) fn print(losses: &[Loss], format: Format) -> Result<(), Box<dyn Error>> {
    if format != Format::Json {
        return output::print(&String::from_iter(losses.iter().map(Loss::line)));
    }
    let objects = Vec::from_iter(losses.iter().map(|loss| format!("\n{}", loss.json())));
    output::print(&format!("[{}\n]\n", objects.join(",")))
}
