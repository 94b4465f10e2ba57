//! Writes a file in the format of `snapshot save`.

use super::database::PairVisitor;
use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use ringd_disk::space;
use ringd_state_machine::limits::EXPORT_CHUNK_BYTES;
use ringd_state_machine::state::backend::names;
use ringd_storage::bbolt::{FileSizingPass, Writer};
use std::error::Error;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, absolute};

/// Fails if `path` exists.
pub fn check_absent(path: &Path) -> Result<(), String> {
    match path.symlink_metadata() {
        Ok(_) => Err(format!("{} exists; name a new file for the backup", path.display())),
        Err(_) => Ok(()),
    }
}

/// Writes the database and its trailing hash. `for_each` visits a bucket's pairs, and is called twice for each.
pub fn write(
    file: &mut File,
    mut for_each: impl FnMut(&[u8], PairVisitor<'_>) -> Result<(), Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    let mut sizes = FileSizingPass::new();
    for bucket in names::BUCKETS {
        sizes.bucket(bucket)?;
        for_each(bucket, &mut |key, value| Ok(sizes.put(key, value.len())?))?;
    }
    let layout = sizes.finish();
    space::check_file(file, layout.length() + SHA256_OUTPUT_LEN as u64)?;
    let mut writer = Writer::new(layout);
    let mut hash = Context::new(&SHA256);
    let mut write = |chunk: Vec<u8>| {
        hash.update(&chunk);
        file.write_all(&chunk)
    };
    for bucket in names::BUCKETS {
        writer.bucket(bucket)?;
        for_each(bucket, &mut |key, value| {
            writer.put(key, value)?;
            if writer.ready() >= EXPORT_CHUNK_BYTES {
                write(writer.take())?;
            }
            Ok(())
        })?;
    }
    write(writer.finish()?)?;
    Ok(file.write_all(hash.finish().as_ref())?)
}

/// Creates a file that only its owner can read, under a temporary name until `fill` has succeeded and it is durable.
pub fn create(path: &Path, fill: impl FnOnce(&mut File) -> Result<(), Box<dyn Error>>) -> Result<(), Box<dyn Error>> {
    let mut partial = path.as_os_str().to_owned();
    partial.push(".part");
    let failed = |error| format!("{}: {error}", partial.display());
    let created = File::options().write(true).create_new(true).mode(0o600).open(&partial);
    let mut file = created.map_err(failed)?;
    let written = fill(&mut file).and_then(|()| {
        file.sync_all().map_err(failed)?;
        // The name may have been taken while the file was written.
        check_absent(path)?;
        Ok(fs::rename(&partial, path).map_err(failed)?)
    });
    if written.is_err() {
        // If this fails too, the next attempt names the leftover.
        let _ = fs::remove_file(&partial);
    }
    written?;
    Ok(File::open(absolute(path)?.parent().unwrap_or(Path::new("/")))?.sync_all()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_that_appears_meanwhile_is_not_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup");
        let error = create(&path, |_| Ok(fs::write(&path, "other")?)).unwrap_err();
        assert!(error.to_string().contains("exists"), "{error}");
        assert_eq!(fs::read(&path).unwrap(), b"other");
    }
}
