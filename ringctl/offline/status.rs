//! `snapshot status`: prints a summary of a backup.

use super::output::{self, Format, OutputField};
use crc32c::crc32c_append;
use ringctl_data_files::backup::{check_hash, require_hash};
use ringctl_data_files::database::Database;
use ringctl_data_files::source::Source;
use ringctl_online::program::Program;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::backend::names;
use ringd_state_machine::state_table::Operation;
use std::collections::HashSet;
use std::error::Error;
use std::path::{Path, PathBuf, absolute};
use std::time::Duration;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// A backup, or member/snap/db of etcd or ringd
    #[arg(value_name = "FILE")]
    backup: PathBuf,
    /// Ignore a missing or wrong integrity hash; required for a copy of etcd's member/snap/db
    #[arg(long)]
    skip_hash_check: bool,
}

/// The output of `snapshot status`, as in etcdutl.
#[derive(Default, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    /// The CRC-32C of all bucket names, keys and values, in order.
    hash: u32,
    revision: i64,
    total_key: usize,
    total_size: u64,
    /// The storage version; empty before 3.6.
    version: String,
}

/// Whether a file is a member's own database, which never has a hash, and is not a backup.
fn is_in_member(source: &Source) -> bool {
    let has_place = |path: &Path| absolute(path).is_ok_and(|path| path.ends_with("member/snap/db"));
    matches!(source, Source::Member { .. }) || has_place(source.path())
}

/// Under the name `ringctl`, a backup gets the checks with which a restore opens it.
fn open(program: Program, arguments: &Arguments, timeout: Duration) -> Result<Database, Box<dyn Error>> {
    let source = Source::of(&arguments.backup)?;
    let must_restore = program == Program::Ringctl && !is_in_member(&source);
    match &source {
        Source::Bbolt(_) if arguments.skip_hash_check => {}
        Source::Bbolt(path) if must_restore => require_hash(path)?,
        Source::Bbolt(path) => _ = check_hash(path)?,
        Source::PageFile(_) | Source::Member { .. } => {}
    }
    let operation = if must_restore {
        Operation::Restore
    } else {
        Operation::ReadData
    };
    Ok(Database::open_source(&source, operation, timeout)?.into_backup()?)
}

pub(super) fn run(
    program: Program,
    arguments: &Arguments,
    format: Format,
    timeout: Duration,
) -> Result<(), Box<dyn Error>> {
    let mut database = open(program, arguments, timeout)?;
    let mut status = Status {
        total_size: database.length(),
        ..Default::default()
    };
    let mut keys = HashSet::new();
    for bucket in database.buckets()? {
        status.hash = crc32c_append(status.hash, &bucket);
        database.for_each(&bucket, &mut |key, value| {
            status.hash = crc32c_append(crc32c_append(status.hash, key), value);
            if bucket == names::KEY {
                let (revision, tombstone) = Revision::from_bytes(key).ok_or("the key is not a valid revision")?;
                status.revision = revision.main;
                let record = KeyValueView::decode(value).ok_or("the value is not a valid mvccpb.KeyValue")?;
                match tombstone {
                    true => keys.remove(record.key),
                    false => keys.insert(record.key.to_vec()),
                };
            } else if bucket == names::META && key == names::STORAGE_VERSION {
                status.version = String::from_utf8_lossy(value).into_owned();
            }
            Ok(())
        })?;
    }
    status.total_key = keys.len();
    output::row(format, &fields(&status), &status)
}

fn fields(status: &Status) -> [OutputField; 5] {
    let field = |heading, field, display: String, value: String| OutputField {
        heading,
        field,
        display,
        value,
    };
    let [revision, keys] = [status.revision.to_string(), status.total_key.to_string()];
    [
        field("hash", "Hash", format!("{:x}", status.hash), status.hash.to_string()),
        field("revision", "Revision", revision.clone(), revision),
        field("total keys", "Keys", keys.clone(), keys),
        field(
            "total size",
            "Size",
            output::size(status.total_size),
            status.total_size.to_string(),
        ),
        field("version", "Version", status.version.clone(), status.version.clone()),
    ]
}
