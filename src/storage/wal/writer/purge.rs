//! Decides which segments stay, and purges the others.

use super::Writer;

impl Writer {
    /// Releases the entries below `index`, which durable checkpoints cover. Those from `wanted` on are kept for lagging
    /// followers while there is space. Segments that hold only unwanted entries are purged, oldest first, down to
    /// `max_wals` segments; on a full disk all released segments are purged.
    pub fn release_to(&mut self, index: u64, wanted: u64) {
        self.released = self.released.max(index);
        self.wanted = self.wanted.max(wanted.min(index));
        self.positions.release_to(self.wanted);
        self.trim();
    }

    /// Sets the used lengths of the segments just before the active one. Older ones count as full.
    pub(in crate::wal) fn set_closed_lengths(&mut self, lengths: &[u64]) {
        for (capacity, &length) in self.capacities.iter_mut().rev().skip(1).zip(lengths.iter().rev()) {
            *capacity = self.options.capacity_for(length);
        }
    }

    /// The position of the first of the newest segments that total at most `bytes`.
    fn first_within(&self, bytes: u64) -> usize {
        let mut total = 0;
        let excess = self.capacities.iter().rposition(|capacity| {
            total += capacity;
            total > bytes
        });
        excess.map_or(0, |position| position + 1)
    }

    /// The lowest `wanted` for [`Writer::release_to`] that leaves segments of at most `bytes`, or only the active one.
    pub fn wanted_within(&self, bytes: u64) -> u64 {
        match self.first_within(bytes).min(self.segments.len() - 1) {
            0 => 0,
            first => self.segments[first].first_index.saturating_add(1),
        }
    }

    /// The raft index just before the newest segments that total at most `bytes`; the last index if none fits.
    pub fn last_before(&self, bytes: u64) -> u64 {
        let first = self.segments.get(self.first_within(bytes));
        first.map_or(self.last_index, |name| name.first_index.saturating_sub(1))
    }

    /// The WAL bytes that `--max-wals` retains in any case, not counting the segment in which the needed entries begin.
    pub fn bytes_kept(&self) -> u64 {
        match self.options.max_wals {
            0 => u64::MAX,
            kept => (kept as u64 - 1).saturating_mul(self.options.capacity_max()),
        }
    }

    /// The size of the segments that would be purged once no entry below `wanted` is needed or wanted.
    pub fn releasable_bytes(&self, wanted: u64) -> u64 {
        let removable = match self.options.max_wals {
            0 => 0,
            kept => self.segments.len().saturating_sub(kept),
        };
        let unwanted = (0..removable).take_while(|position| self.segments[position + 1].first_index < wanted);
        unwanted.map(|position| self.capacities[position]).sum()
    }

    /// Purges all released segments immediately, because the disk is full.
    pub fn free_space(&mut self) {
        // On a full disk no later entry may come, so also purge a segment that ends right before the first needed one.
        self.trim_to(1, self.released.saturating_add(1));
        self.housekeeping.skip_pauses();
    }

    pub(super) fn trim(&mut self) {
        match (self.no_space(), self.options.max_wals) {
            (true, _) => self.free_space(),
            (false, 0) => {}
            (false, max_wals) => self.trim_to(max_wals, self.wanted),
        }
    }

    fn trim_to(&mut self, kept: usize, released: u64) {
        while self.segments.len() > kept && self.segments[1].first_index < released {
            self.remove_oldest();
        }
    }

    pub(super) fn remove_oldest(&mut self) {
        assert!(
            self.segments.len() > 1,
            "rules 5 and 43: the active segment is never removed"
        );
        if let Some(oldest) = self.segments.pop_front() {
            self.capacities.pop_front();
            self.positions.forget(oldest);
            self.housekeeping.remove(self.directory.join(oldest.file_name()));
        }
    }
}
