//! Moves the page file between its two names in `member/snap`.
//!
//! * Layout 2, which a server runs on: `db` is the page file, and `db.ringd` a hard link to it, for scripts.
//!   0.4.0 made a symbolic link, of which `tar` and `cp -a` copy no data.
//! * Layout 1, which releases up to 0.3.0 need and conversions pass through: `db.ringd` is the page file, and `db` a
//!   guard file that keeps etcd out.
//!
//! One rule covers both, every crash between them, and copies that have followed or dropped the link: `db.ringd` is the
//! page file if it is a file of its own, and otherwise `db` is. The exception is a page file that an operator has put
//! in the place of `db`, which leaves the previous one under the other name.

use super::SnapAndWalDirs;
use crate::error::ConversionError;
use crate::files::unless_absent;
use ringd_disk::disk::{Disk, Operation};
use ringd_disk::file_system::{FileStatus, FileSystem};
use ringd_log_core::boot::database::{DatabaseKind, GUARD_BYTES, GUARD_MARK, OLD_PAGE_FILE, PAGE_FILE};
use ringd_storage::limits::pages::PAGE_BYTES;
use ringd_storage::pages::is_page_file;
use std::path::{Path, PathBuf};

/// The guard file's name while it is being written.
const GUARD_TEMPORARY: &str = "db.guard";
/// The text of the guard file after its first line.
const GUARD_TEXT: &str = "
This is not an etcd database. The data is in db.ringd beside this file and in the write-ahead log, and it belongs to
ringd: start ringd on this directory, not etcd. This file is here so that an etcd started by mistake ends with an error
instead of beginning with an empty store. Do not remove it. `ringctl export` converts the directory for etcd.
";
/// The page file that an operator has replaced under one of its names.
const REPLACED_FILE: &str = "db.ringd.replaced";
/// The two meta pages, which every page file has, and which identify its commit.
const META_BYTES: u64 = 2 * PAGE_BYTES as u64;

/// The contents of the guard file.
pub(crate) fn guard() -> Vec<u8> {
    let mut bytes = [GUARD_MARK, GUARD_TEXT].concat().into_bytes();
    bytes.resize(GUARD_BYTES, 0);
    bytes
}

/// Links `db.ringd` to the page file in `snap`, if the name is free and the file system has links.
pub fn link_old_name(system: &dyn FileSystem, snap: &Path) {
    let (from, to) = (snap.join(PAGE_FILE), snap.join(OLD_PAGE_FILE));
    if system.disk().call(Operation::Link { from, to: to.clone() }).is_err()
        && let Err(error) = system.symlink(Path::new(PAGE_FILE), &to)
        && error.kind() != std::io::ErrorKind::AlreadyExists
    {
        tracing::info!(path = %to.display(), %error, "failed to link the page file's former name; going without it");
    }
}

fn is_same_file(one: &FileStatus, other: &FileStatus) -> bool {
    (one.device, one.inode) == (other.device, other.inode)
}

impl SnapAndWalDirs {
    /// The page file in either layout, if there is one. In etcd's directory it is a leftover.
    pub fn page_file(&self) -> Result<Option<PathBuf>, ConversionError> {
        let (kind, old) = (self.database_kind()?, self.snap.join(OLD_PAGE_FILE));
        let has_old_name = match (unless_absent(self.files.status(&old))?, kind) {
            (None, _) => false,
            // In layout 1, an operator may have linked the page file to another volume.
            (Some(found), DatabaseKind::Guard) => found.length != self.files.status(&self.database())?.length,
            (Some(found), DatabaseKind::Missing) => found.length >= META_BYTES,
            (Some(found), _) => self.is_separate_file(&found)? && !self.is_superseded(&found)?,
        };
        Ok(match has_old_name {
            true => Some(old),
            false => (kind == DatabaseKind::PageFile).then(|| self.database()),
        })
    }

    /// Whether `db.ringd` has contents of its own. Some tools copy a link as an empty file, or as its text.
    fn is_separate_file(&self, old: &FileStatus) -> Result<bool, ConversionError> {
        let database = self.files.status(&self.database())?;
        let is_hard_link = !database.is_link && is_same_file(old, &database);
        Ok(!old.is_link && old.length >= META_BYTES && !is_hard_link)
    }

    /// Whether `db` is a page file that is younger than `db.ringd` and differs, or was moved to another volume.
    fn is_superseded(&self, old: &FileStatus) -> Result<bool, ConversionError> {
        let database = self.database();
        let found = self.files.status(&database)?;
        let has_moved = found.is_link && !is_same_file(old, &found);
        let is_replacement = has_moved || (found.created > old.created && !self.have_same_commit());
        let start = || self.files.read(&database, META_BYTES);
        Ok(is_replacement && matches!(start(), Ok(Some(start)) if is_page_file(&start)))
    }

    /// Gives a directory layout 2, unless it is etcd's or has no page file.
    pub fn upgrade_layout(&self) -> Result<(), ConversionError> {
        let (files, kind, old) = (&self.files, self.database_kind()?, self.snap.join(OLD_PAGE_FILE));
        let Some(pages) = self.page_file()?.filter(|_| kind != DatabaseKind::Etcd) else {
            return Ok(());
        };
        // Nothing proves that the chosen file is the better one, so the other is kept.
        let kept = self.snap.join(REPLACED_FILE);
        let warn = || tracing::warn!(used = %pages.display(), kept = %kept.display(), "db.ringd differs from db");
        if pages == old {
            if kind == DatabaseKind::PageFile && !self.have_same_commit() {
                warn();
                self.give_second_name(&kept)?;
            }
            files.rename(&old, &self.database())?;
            files.sync_directory(&self.snap)?;
        }
        if let Some(found) = unless_absent(files.status(&old))? {
            if pages != old && self.is_separate_file(&found)? {
                warn();
                files.remove(&kept)?;
                files.rename(&old, &kept)?;
                files.sync_directory(&self.snap)?;
            } else if found.is_link || !is_same_file(&found, &files.status(&self.database())?) {
                files.remove(&old)?;
            }
        }
        files.remove(&self.snap.join(GUARD_TEMPORARY))?;
        link_old_name(&*files.system, &self.snap);
        Ok(())
    }

    /// Whether both names lead to the same commit.
    fn have_same_commit(&self) -> bool {
        let commit = |path: &Path| {
            Some((
                self.files.status(path).ok()?.length,
                self.files.read(path, META_BYTES).ok()?,
            ))
        };
        commit(&self.snap.join(OLD_PAGE_FILE)).is_some_and(|old| Some(old) == commit(&self.database()))
    }

    /// Gives ringd's directory layout 1.
    pub fn downgrade_layout(&self) -> Result<(), ConversionError> {
        if self.database_kind()? == DatabaseKind::Guard {
            return Ok(());
        }
        self.upgrade_layout()?;
        let (files, temporary) = (&self.files, self.snap.join(GUARD_TEMPORARY));
        files.write(&temporary, &guard())?;
        files.sync_file(&temporary)?;
        files.copy_ownership(&self.database(), &temporary, 0o600)?;
        self.give_second_name(&self.snap.join(OLD_PAGE_FILE))?;
        files.rename(&temporary, &self.database())?;
        files.sync_directory(&self.snap)
    }

    /// Durably names `db` also `path`. Without hard links it loses its first name, which the caller is about to reuse.
    fn give_second_name(&self, path: &Path) -> Result<(), ConversionError> {
        let (files, database) = (&self.files, self.database());
        files.remove(path)?;
        files.link(&database, path).or_else(|_| files.rename(&database, path))?;
        files.sync_directory(&self.snap)
    }
}
