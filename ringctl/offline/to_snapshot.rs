//! `snapshot convert`: turns `member/snap/db`, or a copy of it, into a snapshot that etcd's tools and library open.

use super::fences;
use ringctl_data_files::backup::check_hash;
use ringctl_data_files::database::{Database, DatabaseError};
use ringctl_data_files::snapshot_file;
use ringctl_output::stderr_line;
use ringd_state_machine::mvcc::marker::is_marker;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::backend::names;
use ringd_state_machine::state_table::Operation;
use std::collections::{BTreeSet, HashMap};
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// member/snap/db of ringd or etcd, or a copy of it
    #[arg(value_name = "FILE")]
    source: PathBuf,
    /// The snapshot to create
    #[arg(value_name = "BACKUP")]
    backup: PathBuf,
}

pub(super) fn run(Arguments { source, backup }: &Arguments, timeout: Duration) -> Result<(), Box<dyn Error>> {
    snapshot_file::check_absent(backup)?;
    // A corrupt snapshot must not get a valid hash.
    check_hash(source)?;
    let mut database = Database::open_backup(source, Operation::Restore, timeout)?;
    let compacted = compacted_records(&mut database)?;
    let is_compacted = |key: &[u8]| Revision::from_bytes(key).is_some_and(|(at, _)| compacted.contains(&at));
    snapshot_file::create(backup, |file| {
        snapshot_file::write(file, |bucket, visit| {
            Ok(database.for_each(
                bucket,
                &mut |key, value| match bucket == names::KEY && is_compacted(key) {
                    true => Ok(()),
                    false => visit(key, value),
                },
            )?)
        })
    })?;
    fences::warn_of_database(&mut database);
    let revision = database
        .revision()
        .map_or(String::new(), |main| format!(": revision {main}"));
    stderr_line!("converted {} to {}{revision}", source.display(), backup.display());
    Ok(())
}

/// The compacted records that checkpoints have yet to delete. From their gaps, etcd would count wrong versions.
fn compacted_records(database: &mut Database) -> Result<BTreeSet<Revision>, DatabaseError> {
    let through = database.compact_revision()?;
    let (mut newest, mut compacted) = (HashMap::new(), BTreeSet::new());
    database.for_each(names::KEY, &mut |key, value| {
        let (revision, tombstone) = Revision::from_bytes(key).ok_or("the key is not a valid revision")?;
        if revision.main <= through && !is_marker(tombstone, value) {
            let record = KeyValueView::decode(value).ok_or("the value is not a valid mvccpb.KeyValue")?;
            compacted.extend(newest.insert(record.key.to_vec(), revision));
            // A deletion at the compact revision can still be watched.
            compacted.extend((tombstone && revision.main < through).then_some(revision));
        }
        Ok(())
    })?;
    Ok(compacted)
}
