//! The history of a data directory's repairs, and the corrupt files that they have set aside.
//!
//! Each repair leaves an empty file, `repair-NUMBER-UNIXTIME`, so that the limit holds across restarts.

use crate::limits::{KEPT_FILES_FREE_BYTES_MIN, KEPT_FILES_MAX};
use ringd_disk::file_system::FileSystem;
use ringd_log_core::RepairAllowance;
use ringd_log_core::boot::directory::CORRUPT_FILE;
use ringd_log_core::boot::file_names::{REPAIR_PREFIX, parse_repair};
use ringd_log_core::repair::lost_term;
use ringd_reactor::disk::OsFileSystem;
use ringd_reactor::roles::CpuSet;
use ringd_storage::wal::is_corrupt_segment;
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};
use std::time::{Duration, UNIX_EPOCH};

/// The period in which `--self-repair-limit` counts repairs.
const REPAIR_PERIOD: Duration = Duration::from_secs(24 * 60 * 60);

/// The repairs that are recorded in one directory.
#[derive(Clone, Debug)]
pub(crate) struct RepairHistory {
    pub directory: PathBuf,
    /// `--self-repair-limit`.
    pub limit: usize,
}

fn names(directory: &Path) -> impl Iterator<Item = String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}

pub(super) fn unix_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

impl RepairHistory {
    /// The number and time of each repair, oldest first.
    fn repairs(&self) -> Vec<(u64, u64)> {
        let mut repairs: Vec<_> = names(&self.directory).filter_map(|name| parse_repair(&name)).collect();
        repairs.sort_unstable();
        repairs
    }

    fn path(&self, (number, time): (u64, u64)) -> PathBuf {
        self.directory.join(format!("{REPAIR_PREFIX}{number}-{time}"))
    }

    /// The allowance at `unix_time`, when the log core's clock reads `now`. `None` if repair is turned off.
    pub(super) fn allowance(&self, unix_time: Duration, now: Duration) -> Option<RepairAllowance> {
        let repairs = self.repairs();
        let oldest_counted = repairs.iter().rev().nth(self.limit.checked_sub(1)?);
        // After the clock has stepped back, a repair counts for one more period at most.
        let age = |(_, time): &(u64, u64)| unix_time.abs_diff(Duration::from_secs(*time));
        let left = oldest_counted.and_then(|repair| REPAIR_PERIOD.checked_sub(age(repair)));
        Some(RepairAllowance {
            count: repairs.last().map_or(0, |(number, _)| *number),
            next_at: left.map_or(Duration::ZERO, |left| now + left),
        })
    }

    /// Records a repair. A failure only weakens the limit, and must not fail the repair.
    pub(super) fn record(&self, unix_time: Duration) {
        let repairs = self.repairs();
        let number = repairs.last().map_or(0, |(number, _)| *number).saturating_add(1);
        let path = self.path((number, unix_time.as_secs()));
        if let Err(error) = File::options().create(true).append(true).mode(0o600).open(path) {
            return tracing::warn!(%error, "failed to record the repair");
        }
        for repair in repairs.into_iter().rev().skip(self.limit.saturating_sub(1)) {
            if let Err(error) = fs::remove_file(self.path(repair)) {
                tracing::warn!(%error, "failed to delete the record of an old repair; retrying at the next repair");
            }
        }
    }

    /// Ends the repairs of a member that is ready and has its entries again. Until then the corrupt files may have the
    /// only copy of an entry. They are deleted, except the newest if their disk has space to spare.
    ///
    /// Join the returned thread before the next repair begins, or it could delete that repair's files.
    pub(super) fn conclude(&self, wal_directory: &Path) -> Option<JoinHandle<()>> {
        let history = self.clone();
        let wal_directory = wal_directory.to_path_buf();
        let run = move || {
            CpuSet::of_this_process().iter().for_each(CpuSet::pin_this_thread);
            history.delete_leftovers(&wal_directory);
        };
        let warn =
            |error: &std::io::Error| tracing::warn!(%error, "failed to spawn the thread that deletes corrupt files");
        thread::Builder::new()
            .name("tidy".to_string())
            .spawn(run)
            .inspect_err(warn)
            .ok()
    }

    fn delete_leftovers(&self, wal_directory: &Path) {
        for name in names(&self.directory).filter(|name| name.starts_with(lost_term::PREFIX)) {
            if let Err(error) = fs::remove_file(self.directory.join(&name)) {
                tracing::warn!(name, %error, "failed to delete the record of a lost log; retrying at the next startup");
            }
        }
        if self.limit > 0 && !self.repairs().is_empty() {
            tidy(&self.directory);
            tidy(wal_directory);
        }
    }
}

/// The files in `directory` that repairs have set aside. An operator's `db.corrupt` is not among them.
pub(super) fn corrupt_files(directory: &Path) -> Vec<PathBuf> {
    let corrupt = names(directory).filter(|name| name == CORRUPT_FILE || is_corrupt_segment(name));
    corrupt.map(|name| directory.join(name)).collect()
}

fn tidy(directory: &Path) {
    let mut kept = corrupt_files(directory);
    kept.sort_unstable();
    let bytes = (kept.iter().filter_map(|path| path.metadata().ok())).map(|file| file.len());
    let free_min = bytes.sum::<u64>().max(KEPT_FILES_FREE_BYTES_MIN);
    let has_space = OsFileSystem
        .available_bytes(directory)
        .is_ok_and(|free| free >= free_min);
    for path in kept.iter().rev().skip(if has_space { KEPT_FILES_MAX } else { 0 }) {
        match fs::remove_file(path) {
            Ok(()) => tracing::info!(path = %path.display(), "deleted a corrupt file that a repair had set aside"),
            Err(error) => tracing::warn!(path = %path.display(), %error, "failed to delete a corrupt file"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tidying_after_a_repair_keeps_the_operators_files() {
        let directory = tempfile::tempdir().unwrap();
        let copies = Vec::from_iter((0..=KEPT_FILES_MAX).map(|number| format!("db-{number}.corrupt")));
        for name in &copies {
            fs::write(directory.path().join(name), "").unwrap();
        }
        tidy(directory.path());
        assert_eq!(names(directory.path()).count(), copies.len());
    }

    #[test]
    fn limit_counts_the_repairs_of_one_period_whatever_the_clock_does() {
        let directory = tempfile::tempdir().unwrap();
        let history = |limit| RepairHistory {
            directory: directory.path().to_path_buf(),
            limit,
        };
        let hours = |hours: u64| Duration::from_secs(3600 * hours);
        let next_at = |at| history(2).allowance(hours(at), hours(1)).unwrap().next_at;
        assert_eq!(history(0).allowance(hours(100), hours(1)), None);
        history(2).record(hours(100));
        assert_eq!(next_at(101), Duration::ZERO);
        history(2).record(hours(110));
        assert_eq!(
            [next_at(111), next_at(125), next_at(3)],
            [hours(14), Duration::ZERO, Duration::ZERO]
        );
        history(2).record(hours(125));
        assert_eq!(next_at(126), hours(9));
        assert_eq!(history(2).allowance(hours(126), hours(1)).unwrap().count, 3);
        assert_eq!(names(directory.path()).count(), 2);
    }
}
