//! The operator's commands on a volume, and the search for the writes that it holds.

use super::host::{Host, seat};
use crate::member::data_directory;
use ringd_config::assembly::{InitialSnapshot, RestoredRevision};
use ringd_disk::disk::{Disk, DiskError, OpenMode, Operation};
use ringd_disk::faulty::FaultyDisk;
use ringd_log_core::assembly::volume::{RECOVERY_OFFERED, RECOVERY_REQUESTED};
use ringd_log_core::boot::backup::{self, BackupError};
use ringd_state_machine::state::identity::member_id;
use ringd_state_machine::state::members::initial_members;
use std::collections::BTreeSet;
use std::path::Path;

const MARK: &[u8; 8] = b"~written";
const BLOCK_BYTES: usize = 512;

/// A value that is too short to be compressed, so that it can be found in any file.
pub fn value_of(write: u64) -> Vec<u8> {
    [*MARK, write.to_be_bytes()].concat()
}

/// The writes in all files of a volume, including those that are set aside.
pub fn writes_on(disk: &FaultyDisk) -> BTreeSet<u64> {
    let volume = disk.volume();
    let mut writes = BTreeSet::new();
    let mut inodes = Vec::from_iter(volume.resolve(Path::new("/")));
    while let Some(inode) = inodes.pop() {
        if let Ok(entries) = volume.directory(inode) {
            inodes.extend(entries.values());
            continue;
        }
        let bytes = volume.contents(inode).expect("it is a file").to_vec();
        let blocks = bytes.chunks(BLOCK_BYTES).zip((0..).step_by(BLOCK_BYTES));
        for (block, start) in blocks.filter(|(block, _)| block.contains(&MARK[0])) {
            let marks = (start..start + block.len()).filter(|at| bytes[*at] == MARK[0]);
            let numbers = marks.filter_map(|at| bytes[at..].strip_prefix(MARK)?.first_chunk());
            writes.extend(numbers.copied().map(u64::from_be_bytes));
        }
    }
    writes
}

pub fn create_data_directory(disk: &mut dyn Disk) -> Result<(), DiskError> {
    disk.call(Operation::CreateDirectory { path: data_directory() })?;
    disk.call(Operation::SyncDirectory { path: "/".into() }).map(drop)
}

/// Runs `ringctl recover`. Returns whether the member has offered it.
pub fn request_recovery(disk: &mut dyn Disk) -> Result<bool, DiskError> {
    let names = disk.list(&data_directory())?;
    let Some(offer) = names.iter().find(|name| name.starts_with(RECOVERY_OFFERED)) else {
        return Ok(false);
    };
    let from = data_directory().join(offer);
    let to = data_directory().join(offer.replace(RECOVERY_OFFERED, RECOVERY_REQUESTED));
    disk.call(Operation::Rename { from, to }).map(|_| true)
}

/// Moves `member` out of the data directory, as the runbooks do. The markers beside it stay.
pub fn move_away(disk: &mut FaultyDisk) -> Result<(), DiskError> {
    create_data_directory(disk)?;
    let from = data_directory().join("member");
    if disk.volume().resolve(&from).is_ok() {
        let to = format!("/moved-{}", disk.list(Path::new("/"))?.len()).into();
        disk.call(Operation::Rename { from, to })?;
    }
    for path in ["/".into(), data_directory()] {
        disk.call(Operation::SyncDirectory { path })?;
    }
    Ok(())
}

/// Follows `docs/runbooks/restore-cluster.md` on a stopped host.
pub fn restore(
    host: &mut Host,
    number: usize,
    backup: &[u8],
    token: &str,
    revision: RestoredRevision,
) -> Result<(), BackupError> {
    let voters = initial_members(&host.flags().members, token);
    let disk = &mut host.member.disk;
    move_away(disk)?;
    let snapshot = InitialSnapshot {
        path: format!("/backup-{}.db", disk.list(Path::new("/"))?.len()).into(),
        revision,
    };
    disk.open(&snapshot.path, OpenMode::CreateNew)?;
    disk.tamper(&snapshot.path, |contents| contents.write(0, backup));
    let id = member_id(&seat(number).peer_urls, token);
    backup::bootstrap(disk, &host.member.boot, voters, id, Some(&snapshot))?;
    disk.call(Operation::SyncDirectory { path: data_directory() })?;
    disk.close_cleanly();
    Ok(())
}
