//! `defrag` of a directory that is still etcd's: replaces its database with a copy that has no free pages.

use super::output;
use ringctl_output::progress::Activity;
use ringd_disk::space;
use ringd_state_machine::limits::EXPORT_CHUNK_BYTES;
use ringd_storage::bbolt::{self, FileSizingPass, ValueOrBucket, Writer};
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

/// The name of the copy. etcd removes files that start with `db.tmp` at startup, should a crash leave this one.
const TEMPORARY: &str = "db.tmp.ringctl";
/// Covers both meta pages at bbolt's largest page size.
const META_BYTES: usize = 2 * (64 << 10);

enum DatabaseItem<'a> {
    Bucket(&'a [u8]),
    Pair(&'a [u8], &'a [u8]),
}

/// Defragments a database, which the caller has locked.
pub(super) fn run(database: &Path) -> Result<(), Box<dyn Error>> {
    let failed = |error: &dyn Error| format!("failed to defragment {}: {error}", database.display());
    // Resolve a link, so that the database stays on its volume.
    let path = database.canonicalize().map_err(|error| failed(&error))?;
    let temporary = path.with_file_name(TEMPORARY);
    let (before, after) = replace(&path, &temporary).map_err(|error| {
        // If the removal fails too, etcd or the next attempt removes the copy.
        let _ = fs::remove_file(&temporary);
        failed(&*error)
    })?;
    output::defragmented(database, before, after);
    Ok(())
}

/// Returns the database's length before and after.
fn replace(path: &Path, temporary: &Path) -> Result<(u64, u64), Box<dyn Error>> {
    let mut old = File::options().read(true).write(true).open(path)?;
    let (layout, metadata) = (
        bbolt::File::open(&mut old, &path.display().to_string())?,
        old.metadata()?,
    );
    match fs::remove_file(temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        _ => {}
    }
    let mut new = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(temporary)?;
    // etcd may run as another user than this command.
    if new.metadata()?.uid() != metadata.uid() {
        fchown(&new, Some(metadata.uid()), Some(metadata.gid()))?;
    }
    new.set_permissions(metadata.permissions())?;
    let progress = Activity::fraction("rewriting pages");
    let length = copy(&layout, &mut old, &mut new, &progress)?;
    new.sync_all()?;
    new.lock()?;
    fs::rename(temporary, path)?;
    File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()?;
    // An etcd that started meanwhile waits for the lock on the old file. It must fail instead of writing to it.
    if old.metadata()?.nlink() == 0 {
        old.write_all_at(&vec![0; META_BYTES.min(metadata.len() as usize)], 0)?;
    }
    Ok((metadata.len(), length))
}

fn copy(layout: &bbolt::File, old: &mut File, new: &mut File, progress: &Activity) -> Result<u64, Box<dyn Error>> {
    let mut sizing = FileSizingPass::new();
    for_each(layout, old, |item| match item {
        DatabaseItem::Bucket(name) => Ok(sizing.bucket(name)?),
        DatabaseItem::Pair(key, value) => Ok(sizing.put(key, value.len())?),
    })?;
    let planned = sizing.finish();
    space::check_file(new, planned.length())?;
    let (length, mut writer) = (planned.length(), Writer::new(planned));
    for_each(layout, old, |item| {
        match item {
            DatabaseItem::Bucket(name) => writer.bucket(name)?,
            DatabaseItem::Pair(key, value) => writer.put(key, value)?,
        }
        if writer.ready() >= EXPORT_CHUNK_BYTES {
            new.write_all(&writer.take())?;
            progress.report(new.stream_position()?, length);
        }
        Ok(())
    })?;
    new.write_all(&writer.finish()?)?;
    Ok(length)
}

/// Visits every bucket, whether ringd knows it or not, and its pairs.
fn for_each(
    layout: &bbolt::File,
    file: &mut File,
    mut visit: impl FnMut(DatabaseItem<'_>) -> Result<(), Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    let mut buckets = layout.cursor(&layout.root());
    while let Some(element) = buckets.next(file)? {
        let ValueOrBucket::Bucket(bucket) = element.content else {
            return Err("it is not an etcd database: it has a key outside any bucket".into());
        };
        visit(DatabaseItem::Bucket(element.key))?;
        let mut pairs = layout.cursor(&bucket);
        while let Some(pair) = pairs.next(file)? {
            let ValueOrBucket::Value(value) = pair.content else {
                return Err("it is not an etcd database: it has a nested bucket".into());
            };
            visit(DatabaseItem::Pair(pair.key, value))?;
        }
    }
    Ok(())
}
