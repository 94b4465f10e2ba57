//! The durable steps of a member with `--initial-cluster-state=auto`, and of any member's recovery. Each is recorded by
//! a file in the data directory, so that a crash at any point is harmless.
//!
//! | file | meaning |
//! |---|---|
//! | `member.candidate-ID` | no member has run under this ID yet |
//! | `member/unstarted` | `member` is incomplete; a directory that an operator restores has no such marker |
//! | `member.removed.pending`, `member.unstarted.pending` | the next startup sets `member` aside under that name |
//! | `recovery-offered-ID-INDEX` | the majority is lost, and this member has the newest log |
//! | `recovery-requested-ID-INDEX` | the operator has taken that offer, which holds only while the log is the same |
//! | `member/recovery-asked`, `member/recovery-forced` | `ringctl recover` without an offer, or with `--force` |
//! | `member/recovery-refused` | why the member has refused that |
//! | `member/recovery-accepted` | startup forces a new cluster and raises its revision, until that has succeeded |
//! | `member/force-new-cluster-used` | the last startup had `--force-new-cluster`, so the flag is spent |

use super::presence::MemberReport;
use crate::boot::backup::unstarted_voters;
use crate::boot::file_names::is_snap_file;
use ringd_disk::disk::{Disk, DiskError, OpenMode, Operation};
use ringd_injected_bugs::is_injected;
use ringd_storage::wal::{is_corrupt_segment, is_wal_file};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const MEMBER: &str = "member";
const UNSTARTED: &str = "unstarted";
const JOINING_ID: &str = "member.candidate-";
pub const RECOVERY_OFFERED: &str = "recovery-offered-";
pub const RECOVERY_REQUESTED: &str = "recovery-requested-";
pub const RECOVERY_ASKED: &str = "recovery-asked";
pub const RECOVERY_FORCED: &str = "recovery-forced";
pub const RECOVERY_REFUSED: &str = "recovery-refused";
pub const RECOVERY_ACCEPTED: &str = "recovery-accepted";
const FORCE_FLAG_USED: &str = "force-new-cluster-used";

/// Why a member's files are set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetAside {
    /// They belong to a former member, and may be the last copy of a write. Only the operator deletes them.
    Removed,
    /// They belong to a member that has never acknowledged an entry. Only the last ones are kept, and any that
    /// the operator has put among them.
    Unstarted,
}

impl SetAside {
    /// The directory that the files move to.
    fn directory(self) -> &'static str {
        match self {
            SetAside::Removed => "member.removed",
            SetAside::Unstarted => "member.unstarted",
        }
    }

    fn marker(self) -> String {
        format!("{}.pending", self.directory())
    }
}

/// What startup finds on a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeContents {
    Member { forces_new_cluster: bool },
    Joining { has_old_data: bool },
}

/// A member's directories. The caller holds their locks.
#[derive(Clone, Debug)]
pub struct MemberVolume {
    pub data: PathBuf,
    pub wal: PathBuf,
}

impl MemberVolume {
    /// Completes the step that an earlier process has recorded.
    pub fn open(&self, disk: &mut dyn Disk) -> Result<VolumeContents, DiskError> {
        // The earlier process may have been killed before it could sync its marker.
        sync(disk, &self.data)?;
        if self.member().has(disk, UNSTARTED)? {
            self.leave(disk, SetAside::Unstarted)?;
        }
        for reason in [SetAside::Removed, SetAside::Unstarted] {
            if self.has(disk, &reason.marker())? {
                self.set_aside(disk, reason)?;
            }
        }
        self.withdraw_recovery(disk)?;
        let forces_new_cluster = self.member().has(disk, RECOVERY_ACCEPTED)?;
        let parts = self.parts(disk)?;
        if !parts.contains(&false) {
            return Ok(VolumeContents::Member { forces_new_cluster });
        }
        let is_aside = |name: &String| name.starts_with(SetAside::Removed.directory());
        let has_old_data = parts.contains(&true) || list(disk, &self.data)?.iter().any(is_aside);
        Ok(VolumeContents::Joining { has_old_data })
    }

    /// Whether [`Self::open`] will set the member's files aside.
    pub fn is_leaving(&self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        Ok(self.member().has(disk, UNSTARTED)?
            || self.has(disk, &SetAside::Removed.marker())?
            || self.has(disk, &SetAside::Unstarted.marker())?)
    }

    /// Whether there are a WAL and a state. They may be on two volumes, of which only one is lost.
    fn parts(&self, disk: &mut dyn Disk) -> Result<[bool; 2], DiskError> {
        let has_log = list(disk, &self.wal)?.iter().any(|name| name.ends_with(".wal"));
        Ok([has_log, !list(disk, &self.data.join(MEMBER).join("snap"))?.is_empty()])
    }

    /// The joining member's ID. If the volume has none, `random` is stored and returned.
    pub fn joining_id(&self, disk: &mut dyn Disk, random: u64) -> Result<u64, DiskError> {
        let parse = |name: &String| u64::from_str_radix(name.strip_prefix(JOINING_ID)?, 16).ok();
        match list(disk, &self.data)?.iter().find_map(parse) {
            Some(id) if !is_injected!(ForgetsJoiningId) => Ok(id),
            _ => self.redraw(disk, random),
        }
    }

    /// Replaces the joining member's ID.
    pub fn redraw(&self, disk: &mut dyn Disk, id: u64) -> Result<u64, DiskError> {
        self.unmark(disk, JOINING_ID)?;
        self.mark(disk, &format!("{JOINING_ID}{id:016x}"))?;
        Ok(id)
    }

    /// Lets a joining member create its member's files. They count only after [`Self::commit_start`].
    pub fn begin_start(&self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        if self.parts(disk)?.contains(&true) {
            self.leave(disk, SetAside::Removed)?;
            self.set_aside(disk, SetAside::Removed)?;
        }
        let path = self.data.join(MEMBER);
        disk.call(Operation::CreateDirectory { path })?;
        sync(disk, &self.data)?;
        self.member().mark(disk, UNSTARTED)
    }

    /// A volume whose markers are those inside the directory `member`.
    fn member(&self) -> MemberVolume {
        MemberVolume {
            data: self.data.join(MEMBER),
            wal: self.wal.clone(),
        }
    }

    /// Uses up the joining member's ID. Call it once the log core has started, and before it reaches a peer or a
    /// client.
    pub fn commit_start(&self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        self.member().unmark(disk, RECOVERY_ACCEPTED)?;
        self.member().unmark(disk, UNSTARTED)?;
        self.unmark(disk, &SetAside::Unstarted.marker())?;
        self.unmark(disk, JOINING_ID).map(drop)
    }

    /// Whether this startup removes all other members. `--force-new-cluster` does so only if it was set for the cluster
    /// that the directory is in. It may be older if the last startup had it too, or if a restore has just chosen the
    /// members, and it must not destroy the cluster that has formed since.
    pub fn forces_new_cluster(&self, disk: &mut impl Disk, has_flag: bool) -> Result<bool, DiskError> {
        let is_restored = |disk| unstarted_voters(disk, &self.data) > Some(1) && !is_injected!(RecoversFromRestore);
        let is_spent = has_flag && (self.member().has(disk, FORCE_FLAG_USED)? || is_restored(&mut *disk));
        if is_spent {
            tracing::warn!(
                "ignoring --force-new-cluster, which acts once, and not right after a restore; to recover, run \
                 `ringctl recover`"
            );
        }
        Ok(has_flag && !is_spent || self.member().has(disk, RECOVERY_ACCEPTED)?)
    }

    /// Records whether this startup has `--force-new-cluster`. Call it before [`Self::commit_start`].
    pub fn record_force_flag(&self, disk: &mut dyn Disk, has_flag: bool) -> Result<(), DiskError> {
        let member = self.member();
        match (has_flag, member.has(disk, FORCE_FLAG_USED)?) {
            (true, false) => member.mark(disk, FORCE_FLAG_USED),
            (false, true) => member.unmark(disk, FORCE_FLAG_USED).map(drop),
            _ => Ok(()),
        }
    }

    /// Makes the next [`Self::open`] set the member's files aside.
    pub fn leave(&self, disk: &mut dyn Disk, reason: SetAside) -> Result<(), DiskError> {
        if self.has(disk, &reason.marker())? || is_injected!(KeepsRemovedData) && reason == SetAside::Removed {
            return Ok(());
        }
        make_way(disk, &self.wal, reason)?;
        self.mark(disk, &reason.marker())
    }

    fn set_aside(&self, disk: &mut dyn Disk, reason: SetAside) -> Result<(), DiskError> {
        let aside = self.data.join(reason.directory());
        if self.has(disk, MEMBER)? {
            make_way(disk, &self.data, reason)?;
            rename(disk, self.data.join(MEMBER), aside.clone())?;
            sync(disk, &self.data)?;
            tracing::warn!(path = %aside.display(), "set the files of a former member aside; keeping them");
        }
        // A WAL directory of its own may be a mount point, so its files move instead.
        let mut names = list(disk, &self.wal)?;
        names.retain(|name| name.ends_with(".wal") || is_wal_file(name) && !is_corrupt_segment(name));
        if !names.is_empty() {
            let path = self.wal.join(reason.directory());
            disk.call(Operation::CreateDirectory { path: path.clone() })?;
            for name in names {
                rename(disk, self.wal.join(&name), path.join(&name))?;
            }
            sync(disk, &path)?;
            sync(disk, &self.wal)?;
        }
        self.unmark(disk, &reason.marker()).map(drop)
    }

    /// Offers the operator to continue from this member alone. Returns true once that is requested; the member must
    /// then restart.
    pub fn offer_recovery(&self, disk: &mut dyn Disk, own: &MemberReport) -> Result<bool, DiskError> {
        let named = |prefix: &str| format!("{prefix}{:x}-{}", own.id, own.last_index);
        let offered = named(RECOVERY_OFFERED);
        let requested = named(RECOVERY_REQUESTED);
        if self.has(disk, &requested)? {
            let member = self.data.join(MEMBER);
            rename(disk, self.data.join(requested), member.join(RECOVERY_ACCEPTED))?;
            return sync(disk, &member).map(|()| true);
        }
        if !self.has(disk, &offered)? {
            self.withdraw_recovery(disk)?;
            self.mark(disk, &offered)?;
        }
        Ok(false)
    }

    pub fn withdraw_recovery(&self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        self.unmark(disk, RECOVERY_OFFERED).map(drop)
    }

    fn has(&self, disk: &mut dyn Disk, name: &str) -> Result<bool, DiskError> {
        Ok(list(disk, &self.data)?.iter().any(|found| found == name))
    }

    fn mark(&self, disk: &mut dyn Disk, name: &str) -> Result<(), DiskError> {
        let (file, _) = disk.open(&self.data.join(name), OpenMode::CreateNew)?;
        disk.call(Operation::Close { file })?;
        sync(disk, &self.data)
    }

    /// Durably removes the markers that start with `prefix`. Returns whether there was one.
    fn unmark(&self, disk: &mut dyn Disk, prefix: &str) -> Result<bool, DiskError> {
        let mut names = list(disk, &self.data)?;
        names.retain(|name| name.starts_with(prefix));
        for name in &names {
            let path = self.data.join(name);
            disk.call(Operation::Remove { path })?;
            sync(disk, &self.data)?;
        }
        Ok(!names.is_empty())
    }
}

/// Frees the name under which files are set aside in `parent`.
fn make_way(disk: &mut dyn Disk, parent: &Path, reason: SetAside) -> Result<(), DiskError> {
    let name = reason.directory();
    if reason == SetAside::Unstarted {
        remove_member_files(disk, &parent.join(name))?;
    }
    let names = list(disk, parent)?;
    if !names.iter().any(|found| found == name) {
        return Ok(());
    }
    let free = (1..=names.len())
        .map(|number| format!("{name}-{number}"))
        .find(|free| !names.contains(free));
    rename(
        disk,
        parent.join(name),
        parent.join(free.expect("one of the names has no number")),
    )?;
    sync(disk, parent)
}

fn list(disk: &mut dyn Disk, directory: &Path) -> Result<Vec<String>, DiskError> {
    match disk.list(directory) {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        names => names,
    }
}

fn sync(disk: &mut dyn Disk, directory: &Path) -> Result<(), DiskError> {
    let path = directory.to_path_buf();
    disk.call(Operation::SyncDirectory { path }).map(drop)
}

fn rename(disk: &mut dyn Disk, from: PathBuf, to: PathBuf) -> Result<(), DiskError> {
    disk.call(Operation::Rename { from, to }).map(drop)
}

/// Whether a member gives this name to a file or a directory in `member` or below.
fn is_members_own(name: &str) -> bool {
    let markers = [
        UNSTARTED,
        RECOVERY_ASKED,
        RECOVERY_FORCED,
        RECOVERY_REFUSED,
        RECOVERY_ACCEPTED,
        FORCE_FLAG_USED,
    ];
    markers.contains(&name) || ["snap", "wal", "wal.tmp"].contains(&name) || is_snap_file(name) || is_wal_file(name)
}

/// Removes a file or a directory, if it exists, except for the operator's files in it. Follows no link.
fn remove_member_files(disk: &mut dyn Disk, root: &Path) -> Result<(), DiskError> {
    let path = root.to_path_buf();
    match disk.call(Operation::Remove { path: path.clone() }) {
        Err(error) if error.source.kind() == ErrorKind::IsADirectory => {
            for name in disk.list(root)?.iter().filter(|name| is_members_own(name)) {
                remove_member_files(disk, &root.join(name))?;
            }
            if disk.list(root)?.is_empty() {
                disk.call(Operation::RemoveDirectory { path })?;
            }
            Ok(())
        }
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_disk::memory::MemoryDisk;

    #[test]
    fn repeated_failed_starts_delete_the_members_files_and_keep_the_operators() {
        let disk = &mut MemoryDisk::new();
        let volume = MemberVolume {
            data: "/data".into(),
            wal: "/wal".into(),
        };
        let create = |disk: &mut MemoryDisk, directory: &str, name: &str| {
            let path = PathBuf::from(directory);
            disk.call(Operation::CreateDirectory { path: path.clone() }).unwrap();
            disk.open(&path.join(name), OpenMode::CreateNew).unwrap();
        };
        create(disk, "/data", "notes");
        create(disk, "/data/member", "backup.db");
        create(disk, "/wal", "upload.tmp");
        for _ in 0..3 {
            volume.begin_start(disk).unwrap();
            create(disk, "/data/member/snap", "db");
            create(disk, "/wal", "0.tmp");
            volume.open(disk).unwrap();
        }
        let mut names = |directory: &str| list(disk, Path::new(directory)).unwrap();
        assert_eq!(names("/data"), ["member.unstarted", "member.unstarted-1", "notes"]);
        assert_eq!(names("/data/member.unstarted-1"), ["backup.db"]);
        assert_eq!(names("/wal"), ["member.unstarted", "upload.tmp"]);
    }
}
