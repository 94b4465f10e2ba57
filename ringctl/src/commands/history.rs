//! `history`: the revisions of a key or a prefix, from any source.

use base64::prelude::{BASE64_STANDARD, Engine};
use chrono::SecondsFormat;
use ringctl_kubernetes::diff::{ManagedFields, diff};
use ringctl_kubernetes::object::{Metadata, last_recorded_time};
use ringctl_kubernetes::stored::{self, Documents};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::print::Format;
use ringctl_online::{go, terminal};
use ringctl_output::stderr_line;
use ringctl_output::table::size;
use ringctl_source::{Source, SourceFlags, Spool};
use ringd_backup::KeySelection;
use ringd_backup::history::{HistoryEntry, HistoryExtent, HistorySummary};
use ringd_keys::printable;
use serde_json::json;
use std::collections::HashMap;
use std::io::{self, IsTerminal, Write};
use std::ops::ControlFlow;

#[derive(clap::Args)]
pub(crate) struct History {
    /// Show all keys that start with the key, in which * matches within one level
    #[arg(long)]
    prefix: bool,
    /// Show what each revision changed, as a diff of the values in YAML or JSON
    #[arg(long)]
    diff: bool,
    /// Fold the managedFields of Kubernetes' objects in --diff
    #[arg(long)]
    fold_managed_fields: bool,
    #[command(flatten)]
    source: SourceFlags,
}

impl History {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let (key, keys) = match &invocation.operands.values[..] {
            [key] if self.prefix => (key, KeySelection::prefix(key)),
            [key] if !key.is_empty() => (key, KeySelection::key(key)),
            _ => {
                return Err(Failure::bad_arguments(
                    "history needs one key, or one prefix with --prefix",
                ));
            }
        };
        let mut printer = HistoryPrinter::new(invocation.printer()?.format, self)?;
        let point = self.source.point.parse()?;
        let source = self.source.open(invocation).await?;
        let is_terminal = io::stdout().is_terminal();
        let shares_terminal = !matches!(source, Source::Backup(_)) && is_terminal;
        let mut text = String::new();
        let mut written = Ok(());
        let visit = &mut |entry: HistoryEntry<'_>| {
            if shares_terminal && io::stderr().is_terminal() {
                // Erase the progress bar, which is then drawn again below the new lines.
                let _ = io::stderr().write_all(b"\r\x1b[K");
            }
            written = printer.format(entry).and_then(|lines| {
                text += &lines;
                if is_terminal || text.len() >= terminal::BUFFER_BYTES {
                    terminal::write(&text)?;
                    text.clear();
                }
                Ok(())
            });
            if written.is_ok() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        let summary = source.read_history(&keys, point, HistoryExtent::All, visit).await;
        terminal::write(text)?;
        let summary = summary?;
        written?;
        terminal::write(printer.end())?;
        stored::warn_of_incomplete(printer.incomplete);
        if printer.count == 0 {
            let hint = if self.prefix {
                ""
            } else {
                "; for the keys that start with it, add --prefix"
            };
            stderr_line!("No revision of {} was found{hint}", go::quote(key));
        }
        report_omissions(&summary)
    }
}

fn report_omissions(summary: &HistorySummary) -> Result {
    for warning in &summary.warnings {
        stderr_line!("Warning: {warning}");
    }
    if let revision @ 2.. = summary.compact_revision {
        stderr_line!("The history before revision {revision} is compacted; only versions that outlived it are shown");
    }
    let causes: Vec<&str> = summary.gaps.iter().map(|gap| gap.cause.as_str()).collect();
    match causes[..] {
        [] => Ok(()),
        _ => Err(Failure::error(format!(
            "the history is incomplete: {}",
            causes.join("; ")
        ))),
    }
}

struct HistoryPrinter {
    format: Format,
    /// With `--diff`, the offset in `values` and the length of the last value of each key that exists.
    previous: Option<HashMap<Vec<u8>, (u64, usize)>>,
    managed_fields: ManagedFields,
    values: Spool,
    count: usize,
    /// The number of values that `-w yaml` did not show in full.
    incomplete: usize,
}

impl HistoryPrinter {
    fn new(format: Format, flags: &History) -> Result<HistoryPrinter> {
        if matches!(format, Format::Fields | Format::Protobuf) {
            return Err(Failure::bad_feature("history prints only simple, json and yaml"));
        }
        Ok(HistoryPrinter {
            format,
            previous: flags.diff.then(HashMap::new),
            managed_fields: if flags.fold_managed_fields {
                ManagedFields::Folded
            } else {
                ManagedFields::Shown
            },
            values: Spool::default(),
            count: 0,
            incomplete: 0,
        })
    }

    fn format(&mut self, entry: HistoryEntry<'_>) -> Result<String> {
        let (diff, is_first) = (self.diff(entry)?, self.count == 0);
        self.count += 1;
        Ok(match (self.format, diff) {
            (Format::Json, diff) => format!("{}\n{}", if is_first { "[" } else { "," }, to_json(entry, diff)),
            (Format::Yaml, None) => {
                let time = entry.time.map(|time| format!(", {time}")).unwrap_or_default();
                let details = format!("{} at revision {}{time}", kind_of(entry), entry.revision);
                let mut documents = Documents::default();
                documents.push(entry.key, &details, entry.value);
                self.incomplete += documents.incomplete;
                documents.text
            }
            (_, diff) => {
                let headings = is_first.then(|| row(["REVISION", "TIME", "KIND", "SIZE", "KEY"]));
                headings.unwrap_or_default() + &to_row(entry) + &diff.unwrap_or_default()
            }
        })
    }

    fn end(&self) -> &'static str {
        match (self.format, self.count) {
            (Format::Json, 0) => "[]\n",
            (Format::Json, _) => "\n]\n",
            _ => "",
        }
    }

    fn diff(&mut self, entry: HistoryEntry<'_>) -> Result<Option<String>> {
        let Some(previous) = &mut self.previous else {
            return Ok(None);
        };
        let before = match entry.value {
            Some(value) => previous.insert(entry.key.to_vec(), (self.values.append(value)?, value.len())),
            None => previous.remove(entry.key),
        };
        let before = before.map(|(offset, length)| self.values.read(offset, length));
        Ok(Some(diff(
            before.transpose()?.as_deref(),
            entry.value,
            self.managed_fields,
        )))
    }
}

fn kind_of(entry: HistoryEntry<'_>) -> &'static str {
    match (entry.value, entry.version) {
        (None, _) => "delete",
        (Some(_), 1) => "create",
        (Some(_), _) => "update",
    }
}

fn row([revision, time, kind, size, key]: [&str; 5]) -> String {
    format!("{revision:>10}  {time:<27}  {kind:<6}  {size:>7}  {key}\n")
}

fn to_row(entry: HistoryEntry<'_>) -> String {
    let mut key = go::quote(entry.key);
    let object = entry.value.and_then(stored::summary);
    if let Some(object) = object.as_ref().and_then(Metadata::of) {
        key += &format!("  {}", printable(object.kind.as_bytes()));
        if let Some(time) = object.terminating_since {
            key += &format!(", terminating ({})", printable(time.as_bytes()));
        }
    }
    let time = match (entry.time, object.as_ref().and_then(last_recorded_time)) {
        (Some(time), _) => time.to_string(),
        (None, Some(time)) => format!(">={}", time.to_rfc3339_opts(SecondsFormat::Secs, true)),
        (None, None) => "-".to_string(),
    };
    let size = entry.value.map_or("-".to_string(), |value| size(value.len() as u64));
    row([&entry.revision.to_string(), &time, kind_of(entry), &size, &key])
}

/// Keys and values are in base64, as in `get -w json`.
fn to_json(entry: HistoryEntry<'_>, diff: Option<String>) -> serde_json::Value {
    let mut object = json!({
        "revision": entry.revision,
        "time": entry.time.map(|time| time.to_string()),
        "kind": kind_of(entry),
        "key": BASE64_STANDARD.encode(entry.key),
    });
    if let Some(value) = entry.value {
        object["size"] = value.len().into();
        object["value"] = BASE64_STANDARD.encode(value).into();
        object["version"] = entry.version.into();
        object["lease"] = entry.lease.into();
    }
    if let Some(diff) = diff {
        object["diff"] = diff.into();
    }
    object
}
