//! `hashkv`: the hash of a file's key history, equal to `etcdctl endpoint hashkv` on a server with the same data.

use super::output::{self, Format, OutputField};
use ringctl_data_files::database::Database;
use ringd_state_machine::mvcc::index::{IndexRebuildBatch, KeyIndexTree};
use ringd_state_machine::mvcc::marker::is_marker;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::backend::names;
use ringd_state_machine::state::hash::KvHasher;
use ringd_state_machine::state::range::ReadableRevisions;
use ringd_state_machine::state_table::Operation;
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

/// The number of MVCC key versions inserted into the key index per batch.
const BATCH: usize = 4096;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// A backup, member/snap/db of etcd or ringd, or a copy of it
    #[arg(value_name = "FILE")]
    database: PathBuf,
    /// Highest revision to hash; 0 for the latest
    #[arg(long, default_value_t = 0)]
    rev: i64,
}

#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct HashKvResult {
    hash: u32,
    hash_revision: i64,
    compact_revision: i64,
}

pub(super) fn run(arguments: &Arguments, format: Format, timeout: Duration) -> Result<(), Box<dyn Error>> {
    let mut database = Database::open(&arguments.database, Operation::ReadData, timeout)?;
    let (keys, readable, marker) = index(&mut database)?;
    let mut hasher = KvHasher::new(arguments.rev, readable)?.with_marker(marker);
    while !hasher.prepare(&keys) {}
    database.for_each(names::KEY, &mut |key, value| {
        let (revision, tombstone, record) = record(key, value)?;
        if !is_marker(tombstone, value) {
            hasher.feed(&keys, revision, tombstone, record.key, value);
        }
        Ok(())
    })?;
    let found = hasher.finish();
    let hash = HashKvResult {
        hash: found.hash,
        hash_revision: found.revision,
        compact_revision: found.compact_revision,
    };
    output::row(format, &fields(&hash), &hash)
}

/// Builds the key index, which is needed to decide which key versions below the compact revision the hash includes.
/// Also returns the newest bump marker.
fn index(database: &mut Database) -> Result<(KeyIndexTree, ReadableRevisions, Option<Revision>), Box<dyn Error>> {
    let compacted = database.compact_revision()?;
    let (mut keys, mut batch, mut removed) = (KeyIndexTree::new(), IndexRebuildBatch::default(), Vec::new());
    let (mut count, mut last, mut marker) = (0, 0, None);
    database.for_each(names::KEY, &mut |key, value| {
        let (revision, tombstone, record) = record(key, value)?;
        last = revision.main;
        if is_marker(tombstone, value) {
            marker = Some(revision);
        } else {
            batch.push(revision, &record, tombstone)?;
            count += 1;
        }
        if count == BATCH {
            batch.sort();
            keys.restore(&batch, compacted, &mut removed)?;
            batch.clear();
            removed.clear();
            count = 0;
        }
        Ok(())
    })?;
    batch.sort();
    keys.restore(&batch, compacted, &mut removed)?;
    let readable = ReadableRevisions {
        revision: last.max(compacted).max(1),
        compact_revision: compacted,
    };
    Ok((keys, readable, marker))
}

/// Decodes a pair of the `key` bucket into its revision, whether it is a tombstone, and its `KeyValue` fields.
fn record<'a>(key: &[u8], value: &'a [u8]) -> Result<(Revision, bool, KeyValueView<'a>), &'static str> {
    let (revision, tombstone) = Revision::from_bytes(key).ok_or("the key is not a valid revision")?;
    let record = KeyValueView::decode(value).ok_or("the value is not a valid mvccpb.KeyValue")?;
    Ok((revision, tombstone, record))
}

fn fields(hash: &HashKvResult) -> [OutputField; 3] {
    let field = |heading, field, value: String| OutputField {
        heading,
        field,
        display: value.clone(),
        value,
    };
    [
        field("hash", "Hash", hash.hash.to_string()),
        field("hash revision", "Hash revision", hash.hash_revision.to_string()),
        field(
            "compact revision",
            "Compact revision",
            hash.compact_revision.to_string(),
        ),
    ]
}
