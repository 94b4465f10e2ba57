//! Keeps the pages of recent checkpoints from being reused, for a tool that is copying the page file.
//!
//! Such a tool reads the meta pages first, and needs the pages that they lead to until it has finished. Those are
//! reused after two more commits, which under light load would leave it little more than a second.

use ringd_storage::pages::Root;
use std::collections::VecDeque;
use std::time::Duration;

/// The slowest copy that is allowed for. A small file needs less time, which keeps the held pages in proportion to it.
const COPY_BYTES_PER_MILLISECOND: u64 = 4 << 10;
/// The longest time that a copy may take: two intervals of heavier load.
const COPY_TIME_MAX: Duration = Duration::from_secs(10);

/// The commits that are held as a reader would hold them, each with the time at which a copy of it has ended.
#[derive(Default)]
pub(super) struct RecentCommits(VecDeque<(Duration, Root)>);

impl RecentCommits {
    /// Holds the commit that a checkpoint is about to supersede, in a file of `size` bytes.
    pub(super) fn hold(&mut self, root: &Root, size: u64, now: Duration) {
        let copy_time = Duration::from_millis(size / COPY_BYTES_PER_MILLISECOND).min(COPY_TIME_MAX);
        self.0.push_back((now + copy_time, root.clone()));
    }

    /// Lets the commits go that no copy needs any more.
    pub(super) fn expire(&mut self, now: Duration) {
        while self.0.pop_front_if(|(until, _)| *until <= now).is_some() {}
    }

    /// Lets all commits go, because their space is wanted.
    pub(super) fn release(&mut self) {
        self.0.clear();
    }
}
