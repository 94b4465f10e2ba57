//! `dump-db`: prints the contents of a database, as lines of text, a JSON array or YAML documents.

use super::output::{self, Format};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringctl_data_files::data_file::database_in;
use ringctl_data_files::database::Database;
use ringctl_kubernetes::stored::Documents;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::backend::{Row, names};
use ringd_state_machine::state_table::Operation;
use serde_json::{Value, json};
use std::error::Error;
use std::io::{IsTerminal, stdout};
use std::path::PathBuf;
use std::time::Duration;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// A backup, a data directory, its member/snap/db, or a copy of that file
    #[arg(value_name = "FILE")]
    database: PathBuf,
    /// Print only this bucket, such as key, lease or members
    #[arg(long, value_name = "NAME")]
    bucket: Option<String>,
}

pub(super) fn run(arguments: &Arguments, format: Format, timeout: Duration) -> Result<(), Box<dyn Error>> {
    let mut path = arguments.database.clone();
    if path.is_dir() {
        let found = database_in(&path).filter(|file| file.ends_with("db"));
        path = found.unwrap_or(path.join("member/snap/db"));
    }
    let mut database = Database::open(&path, Operation::ReadData, timeout)?;
    database.shows_progress = !stdout().is_terminal();
    let mut buckets = database.buckets()?;
    if let Some(name) = &arguments.bucket {
        buckets.retain(|bucket| bucket == name.as_bytes());
        if buckets.is_empty() {
            return Err(format!("--bucket: {} has no bucket {name}", arguments.database.display()).into());
        }
    }
    let mut out = output::Buffer::default();
    let printed = match format {
        Format::Json => print_json(&mut database, &buckets, &mut out),
        _ => print_text(&mut database, buckets, format, &mut out),
    };
    // The pairs before a corrupt page are printed too.
    out.flush().and(printed)
}

fn print_text(
    database: &mut Database,
    buckets: Vec<Vec<u8>>,
    format: Format,
    out: &mut output::Buffer,
) -> Result<(), Box<dyn Error>> {
    for bucket in buckets {
        let name = bucket.escape_ascii();
        database.for_each(&bucket, &mut |key, value| {
            out.print(&match (format, bucket == names::KEY) {
                (Format::Yaml, true) => record_yaml(key, value)?,
                (Format::Yaml, false) => format!("---\n# {name}\t{}\n", row(&bucket, key, value)?),
                (_, true) => format!("{name}\t{}\n", record(key, value)?),
                (_, false) => format!("{name}\t{}\n", row(&bucket, key, value)?),
            })
        })?;
    }
    Ok(())
}

/// Formats a record of the `key` bucket.
fn record(key: &[u8], value: &[u8]) -> Result<String, &'static str> {
    let (revision, tombstone) = Revision::from_bytes(key).ok_or("the key is not a valid revision")?;
    let record = KeyValueView::decode(value).ok_or("the value is not a valid mvccpb.KeyValue")?;
    let (Revision { main, sub }, name) = (revision, record.key.escape_ascii());
    if tombstone {
        return Ok(format!("{main}.{sub}\tdelete\t{name}"));
    }
    let lease = match record.lease {
        0 => String::new(),
        lease => format!("\tlease {lease:x}"),
    };
    let (value, created, version) = (record.value.escape_ascii(), record.create_revision, record.version);
    Ok(format!(
        "{main}.{sub}\tput\t{name}\t{value}\tcreated {created}\tversion {version}{lease}"
    ))
}

/// A record of the `key` bucket as a YAML document.
fn record_yaml(key: &[u8], value: &[u8]) -> Result<String, &'static str> {
    let (revision, tombstone) = Revision::from_bytes(key).ok_or("the key is not a valid revision")?;
    let record = KeyValueView::decode(value).ok_or("the value is not a valid mvccpb.KeyValue")?;
    let details = format!(
        "{} at revision {}",
        if tombstone { "delete" } else { "put" },
        revision.main
    );
    let mut documents = Documents::default();
    documents.push(record.key, &details, (!tombstone).then_some(record.value));
    Ok(documents.text)
}

/// Formats a pair of any bucket but `key`: decoded if possible, otherwise as bytes. Password hashes are omitted.
fn row(bucket: &[u8], key: &[u8], value: &[u8]) -> Result<String, &'static str> {
    Ok(match Row::decode(bucket, key, value)? {
        Some(Row::User(user)) => format!("User {}", user.name.escape_ascii()),
        Some(row) => format!("{row:?}"),
        None => format!("{}\t{}", key.escape_ascii(), value.escape_ascii()),
    })
}

/// Prints one array with an object per line, without holding the database in memory.
fn print_json(database: &mut Database, buckets: &[Vec<u8>], out: &mut output::Buffer) -> Result<(), Box<dyn Error>> {
    out.print("[")?;
    let mut separator = "";
    for bucket in buckets {
        database.for_each(bucket, &mut |key, value| {
            let mut object = match bucket == names::KEY {
                true => record_json(key, value)?,
                false => row_json(bucket, key, value)?,
            };
            object["bucket"] = String::from_utf8_lossy(bucket).into();
            out.print(&format!("{}\n{object}", std::mem::replace(&mut separator, ",")))
        })?;
    }
    out.print("\n]\n")
}

/// A record of the `key` bucket, with the field names and the base64 encoding of `get -w json`.
fn record_json(key: &[u8], value: &[u8]) -> Result<Value, &'static str> {
    let (revision, tombstone) = Revision::from_bytes(key).ok_or("the key is not a valid revision")?;
    let record = KeyValueView::decode(value).ok_or("the value is not a valid mvccpb.KeyValue")?;
    let mut object = json!({
        "type": if tombstone { "DELETE" } else { "PUT" },
        "mod_revision": revision.main,
        "sub_revision": revision.sub,
        "key": BASE64_STANDARD.encode(record.key),
    });
    if !tombstone {
        object["value"] = BASE64_STANDARD.encode(record.value).into();
        object["create_revision"] = record.create_revision.into();
        object["version"] = record.version.into();
        object["lease"] = record.lease.into();
    }
    Ok(object)
}

/// A pair of any bucket but `key`, as JSON. A user's value is omitted, because it holds the password hash.
fn row_json(bucket: &[u8], key: &[u8], value: &[u8]) -> Result<Value, &'static str> {
    let mut object = json!({ "key": BASE64_STANDARD.encode(key), "text": row(bucket, key, value)? });
    if !matches!(Row::decode(bucket, key, value)?, Some(Row::User(_))) {
        object["value"] = BASE64_STANDARD.encode(value).into();
    }
    Ok(object)
}
