//! Moves the page file between its two names in `member/snap`.
//!
//! * Layout 2, which a server runs on: `db` is the page file.
//! * Layout 1, which conversions pass through and releases up to 0.3.0 left: `db.ringd` is the page file, and `db` a
//!   guard file that keeps etcd out.
//!
//! 0.4.0 and 0.5.0 left layout 2 with `db.ringd` as a link, which a copy of the directory can have turned into a file
//! of its own. If both names have a page file, the one with the later checkpoint is used, and `db` if they are equal.
//!
//! Startup removes `db.ringd` durably before it opens the page file, so the log core knows only `db`.

use super::SnapAndWalDirs;
use crate::error::ConversionError;
use crate::files::unless_absent;
use ringd_disk::file_system::FileStatus;
use ringd_log_core::boot::database::{DatabaseKind, GUARD_BYTES, GUARD_MARK, OLD_PAGE_FILE};
use ringd_log_core::boot::file_names::GUARD_TEMPORARY;
use ringd_storage::limits::pages::PAGE_BYTES;
use ringd_storage::pages::raw::RawCommit;
use std::path::{Path, PathBuf};

/// The text of the guard file after its first line.
const GUARD_TEXT: &str = "
This is not an etcd database. The data is in db.ringd beside this file and in the write-ahead log, and it belongs to
ringd: start ringd on this directory, not etcd. This file is here so that an etcd started by mistake ends with an error
instead of beginning with an empty store. Do not remove it. `ringctl export` converts the directory for etcd.
";
/// The page file that is not used, if both names had one.
const REPLACED_FILE: &str = "db.ringd.replaced";
/// The two meta pages, which every page file has, and which identify its commit.
const META_BYTES: u64 = 2 * PAGE_BYTES as u64;

/// The contents of the guard file.
pub(crate) fn guard() -> Vec<u8> {
    let mut bytes = [GUARD_MARK, GUARD_TEXT].concat().into_bytes();
    bytes.resize(GUARD_BYTES, 0);
    bytes
}

fn is_same_file(one: &FileStatus, other: &FileStatus) -> bool {
    (one.device, one.inode) == (other.device, other.inode)
}

impl SnapAndWalDirs {
    /// The page file in either layout, if there is one. In etcd's directory it is a leftover.
    pub fn page_file(&self) -> Result<Option<PathBuf>, ConversionError> {
        let kind = self.database_kind()?;
        let old = self.snap.join(OLD_PAGE_FILE);
        let has_old_name = match (unless_absent(self.files.status(&old))?, kind) {
            (None, _) => false,
            // In layout 1, an operator may have linked the page file to another volume.
            (Some(found), DatabaseKind::Guard) => found.length != self.files.status(&self.database())?.length,
            (Some(found), DatabaseKind::Missing) => found.length >= META_BYTES,
            (Some(found), _) => {
                let database = self.files.status(&self.database())?;
                // If `db` is only a link to the old name, removing that name would delete the data.
                let is_link_target = database.is_link && !found.is_link && is_same_file(&found, &database);
                is_link_target
                    || self.has_separate_old_file()? && self.applied_index(&old) > self.applied_index(&self.database())
            }
        };
        if has_old_name {
            return Ok(Some(old));
        }
        Ok((kind == DatabaseKind::PageFile).then(|| self.database()))
    }

    /// Whether `db.ringd` has contents of its own. Some tools copy a link as an empty file, or as its text.
    fn has_separate_old_file(&self) -> Result<bool, ConversionError> {
        let old = self.files.status(&self.snap.join(OLD_PAGE_FILE))?;
        Ok(!old.is_link && old.length >= META_BYTES && !is_same_file(&old, &self.files.status(&self.database())?))
    }

    /// The last entry that a page file has stored; `None` if it has no valid meta page.
    fn applied_index(&self, path: &Path) -> Option<u64> {
        let start = self.files.read(path, META_BYTES).ok()??;
        let commits = start
            .chunks(PAGE_BYTES)
            .filter_map(|page| RawCommit::decode(page).ok()?);
        commits.map(|commit| commit.fields.applied_index).max()
    }

    /// Durably gives a directory layout 2, unless it is etcd's or has no page file.
    pub fn upgrade_layout(&self) -> Result<(), ConversionError> {
        let files = &self.files;
        let kind = self.database_kind()?;
        let Some(pages) = self.page_file()?.filter(|_| kind != DatabaseKind::Etcd) else {
            return Ok(());
        };
        let old = self.snap.join(OLD_PAGE_FILE);
        if kind == DatabaseKind::PageFile && files.exists(&old)? && self.has_separate_old_file()? {
            self.keep_unused_file(&pages)?;
        }
        if pages == old {
            files.rename(&old, &self.database())?;
        }
        files.remove(&old)?;
        files.remove(&self.snap.join(GUARD_TEMPORARY))?;
        files.sync_directory(&self.snap)
    }

    /// Of two page files, keeps the one that is not `used` unless it has the same checkpoint. Nothing proves that the
    /// later one is intact.
    fn keep_unused_file(&self, used: &Path) -> Result<(), ConversionError> {
        let database = self.database();
        let old = self.snap.join(OLD_PAGE_FILE);
        let unused = if used == old { &database } else { &old };
        let index = self.applied_index(unused);
        if index.is_some() && index == self.applied_index(used) {
            return Ok(());
        }
        let kept = self.snap.join(REPLACED_FILE);
        tracing::warn!(used = %used.display(), kept = %kept.display(), "db.ringd differs from db");
        self.give_second_name(unused, &kept)
    }

    /// Gives ringd's directory layout 1.
    pub fn downgrade_layout(&self) -> Result<(), ConversionError> {
        if self.database_kind()? == DatabaseKind::Guard {
            return Ok(());
        }
        self.upgrade_layout()?;
        let files = &self.files;
        let temporary = self.snap.join(GUARD_TEMPORARY);
        files.write(&temporary, &guard())?;
        files.sync_file(&temporary)?;
        files.copy_ownership(&self.database(), &temporary, 0o600)?;
        self.give_second_name(&self.database(), &self.snap.join(OLD_PAGE_FILE))?;
        files.rename(&temporary, &self.database())?;
        files.sync_directory(&self.snap)
    }

    /// Durably names `file` also `path`. Without hard links it loses its first name, which the caller no longer needs.
    fn give_second_name(&self, file: &Path, path: &Path) -> Result<(), ConversionError> {
        let files = &self.files;
        files.remove(path)?;
        files.link(file, path).or_else(|_| files.rename(file, path))?;
        files.sync_directory(&self.snap)
    }
}
