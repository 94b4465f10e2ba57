//! Free space management: which pages a checkpoint may write, and when freed pages can be reused.
//!
//! A page freed by commit G is still part of the tree of G-1. It is `pending` until the meta pages on disk are G and a
//! later commit, and no live root older than G references it; then it becomes `available`. The free list stored with a
//! commit has two parts: the pages that are free in both meta pages, and the pages that this commit freed.
//!
//! `FreeSpace::reclaim` applies that rule before each checkpoint, and again before `store::space` returns space. A
//! restart makes the free list's first part available at once, so a longer delay would not survive a restart unless
//! `encode` and `decode` changed too. `PageStore::is_older_commit_holding_space`, the barrier of `store::defragment`
//! and `log_core::checkpoint::retry` also assume that one more commit releases the freed pages.
//!
//! The free list is an extent with two lists of runs, each `count varint, (gap since the end of the last run varint,
//! length varint)...`.
//!
//! Punching holes and truncating the file wait like reuse. The log core can expire a root: its readers then get an
//! error, and its pages count as free.

use super::page::FIRST_DATA_PAGE;
use super::runs::PageRangeSet;
use crate::limits::pages::{CHUNK_PAGES, PAGE_BYTES, RESERVE_PAGES};
use ringd_wire_format::varint::{put_varint, take_varint};
use std::ops::Range;

/// Page numbers are 32-bit, which limits the file to 32 TiB.
const FILE_PAGES_MAX: u32 = u32::MAX - 1;

/// An allocation failed because the file may not grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileSizeLimitReached;

/// A run of contiguous pages that a commit freed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FreedPageRange {
    pub start: u32,
    pub length: u32,
    /// The generation of the commit that wrote these pages; older commits do not reference them.
    pub written_in: u64,
}

/// The pages that one commit freed.
#[derive(Debug, Default)]
pub(super) struct PagesFreedByCommit {
    pub generation: u64,
    pub runs: Vec<FreedPageRange>,
}

/// The position of an incremental pass that makes freed pages reusable once nothing references them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PageReclaimCursor {
    batch: usize,
    run: usize,
}

/// The free pages of the file.
#[derive(Debug, Default)]
pub(super) struct FreeSpace {
    /// Pages that are free in both meta pages and not pinned by any reader.
    pub available: PageRangeSet,
    /// Freed pages that a meta page or a reader may still reference, ascending by generation.
    pub pending: Vec<PagesFreedByCommit>,
    /// The file's length in pages.
    pub file_pages: u32,
    /// Free pages that may have no disk blocks: writing them may need disk space.
    pub unbacked: PageRangeSet,
    /// The free pages that are known to be holes without disk blocks; a subset of `unbacked`.
    pub punched: PageRangeSet,
    /// The number of free pages reserved for urgent checkpoints, which must succeed on a full disk.
    pub reserve: u32,
    /// The file never gets longer than this many pages.
    pub limit: u32,
    /// Whether the disk was recently full. Free pages without allocated disk blocks then do not count as usable.
    pub full: bool,
}

/// The allocation policy of a defragmentation: the lowest free pages that fit. It may use the reserve, because it frees
/// as many pages as it takes.
#[derive(Debug)]
pub(super) struct PackedPlacement {
    /// Free runs that begin inside this range, after its first page, are not used.
    pub avoided: Option<Range<u32>>,
    /// The longest run for nodes. Long runs keep leaves together, but their unused rest is a hole.
    pub node_run_pages: u32,
}

/// A checkpoint's allocations, which are undone if it aborts.
#[derive(Debug)]
pub(super) struct PageAllocationUndoLog {
    taken: Vec<(u32, u32)>,
    file_pages: u32,
    /// Pages that the checkpoint allocated and that probably have no disk blocks.
    holes: PageRangeSet,
    /// Pages that the checkpoint allocated and that may have no disk blocks. Unless written, they go back to
    /// `FreeSpace::unbacked`.
    unbacked: PageRangeSet,
    /// The free pages that have disk blocks. Only tracked while disk space is short, from the first allocation on.
    backed: Option<PageRangeSet>,
    /// The most pages that one allocation failed to get because the free pages with disk blocks were scattered.
    pub unplaced_pages: u32,
    urgent: bool,
    /// While pages are moved to shrink the file, allocations prefer page numbers below this one.
    pub below: Option<u32>,
    pub packed: Option<PackedPlacement>,
}

impl PageAllocationUndoLog {
    /// Whether writing these pages makes the file system allocate blocks.
    pub(super) fn allocates(&self, start: u32, length: u32) -> bool {
        start + length > self.file_pages || !self.holes.disjoint(start, length)
    }
}

impl FreeSpace {
    /// Starts the allocations of a checkpoint.
    pub(super) fn journal(&self, urgent: bool, below: Option<u32>) -> PageAllocationUndoLog {
        PageAllocationUndoLog {
            taken: Vec::new(),
            file_pages: self.file_pages,
            holes: PageRangeSet::default(),
            unbacked: PageRangeSet::default(),
            backed: None,
            unplaced_pages: 0,
            urgent,
            below,
            packed: None,
        }
    }

    /// Free pages that are known to have disk blocks.
    pub(super) fn backed_pages(&self) -> u32 {
        self.available.pages() - self.unbacked.pages()
    }

    /// The set of the pages that [`FreeSpace::backed_pages`] counts.
    pub(super) fn backed(&self) -> PageRangeSet {
        let mut backed = self.available.clone();
        for (start, length) in self.unbacked.iter() {
            backed.subtract(start..start + length);
        }
        backed
    }

    /// Free pages that a checkpoint can count on without growing the file.
    pub(super) fn usable_pages(&self) -> u32 {
        if self.full {
            self.backed_pages()
        } else {
            self.available.pages()
        }
    }

    /// Removes free pages from the end of the file.
    pub(super) fn shorten(&mut self, pages: u32) {
        self.file_pages -= pages;
        let tail = self.file_pages..self.file_pages + pages;
        self.available.remove(tail.start, pages);
        self.unbacked.subtract(tail.clone());
        self.punched.subtract(tail);
    }

    /// Records that writing these pages failed with ENOSPC.
    pub(super) fn mark_unbacked(&mut self, start: u32, length: u32) {
        if self.available.contains(start, length) {
            self.unbacked.unite(start..start + length);
        }
    }

    /// Pages used by the newest commit, including the meta pages.
    pub(super) fn used_pages(&self) -> u32 {
        let pending: u32 = self
            .pending
            .iter()
            .flat_map(|batch| &batch.runs)
            .map(|freed| freed.length)
            .sum();
        self.file_pages - self.available.pages() - pending
    }

    /// As `used_pages`, in bytes.
    pub(super) fn used_bytes(&self) -> u64 {
        u64::from(self.used_pages()) * PAGE_BYTES as u64
    }

    /// Allocates exactly `pages` consecutive pages.
    pub(super) fn take(
        &mut self,
        journal: &mut PageAllocationUndoLog,
        pages: u32,
    ) -> Result<u32, FileSizeLimitReached> {
        if journal.packed.is_some() {
            return self.take_packed(journal, pages, pages).map(|(start, _)| start);
        }
        self.track_backed(journal);
        if let Some(backed) = &journal.backed
            && backed.pages() >= pages
            && backed.fit(pages).is_none()
        {
            journal.unplaced_pages = journal.unplaced_pages.max(pages);
        }
        let found = self.candidates(journal).find_map(|set| self.fit(set, journal, pages));
        match found {
            Some(start) => {
                self.take_at(journal, start, pages);
                Ok(start)
            }
            None => self.grow_from_tail(journal, pages),
        }
    }

    /// Allocates `pages` at the end of the file. A very large value begins in the free pages there that exceed the
    /// reserve: those were preallocated for it, and the disk may have no space for both.
    fn grow_from_tail(&mut self, journal: &mut PageAllocationUndoLog, pages: u32) -> Result<u32, FileSizeLimitReached> {
        let tail = self
            .available
            .last()
            .filter(|(start, length)| start + length == self.file_pages);
        let spare = self.usable_pages().saturating_sub(self.reserve);
        let reused = tail.map_or(0, |(_, length)| length.min(spare));
        if pages <= RESERVE_PAGES || reused == 0 || reused >= pages {
            return self.grow(journal, pages);
        }
        let start = self.grow(journal, pages - reused)? - reused;
        self.take_at(journal, start, reused);
        // `release_unused` expects one journal entry per run.
        journal.taken.truncate(journal.taken.len() - 2);
        journal.taken.push((start, pages));
        Ok(start)
    }

    /// Allocates up to `pages` consecutive pages, preferring fewer contiguous free pages to growing the file.
    pub(super) fn take_some(
        &mut self,
        journal: &mut PageAllocationUndoLog,
        pages: u32,
    ) -> Result<(u32, u32), FileSizeLimitReached> {
        if let Some(most) = journal.packed.as_ref().map(|packed| packed.node_run_pages) {
            return self.take_packed(journal, 1, most.min(pages));
        }
        self.track_backed(journal);
        let halves = || std::iter::successors(Some(pages), |length| Some(length / 2)).take_while(|&length| length > 0);
        let below = journal.below.unwrap_or(0);
        let found = self.candidates(journal).find_map(|set| {
            let mut fits = halves().filter_map(|length| Some((self.fit(set, journal, length)?, length)));
            let longest = fits.next()?;
            if longest.0 < below || below == 0 {
                return Some(longest);
            }
            fits.find(|&(start, _)| start < below).or(Some(longest))
        });
        if let Some((start, length)) = found {
            self.take_at(journal, start, length);
            return Ok((start, length));
        }
        let length = if self.growth_left() >= pages { pages } else { 1 };
        self.grow(journal, length).map(|start| (start, length))
    }

    /// Allocates from `least` to `most` consecutive pages by the journal's [`PackedPlacement`].
    fn take_packed(
        &mut self,
        journal: &mut PageAllocationUndoLog,
        least: u32,
        most: u32,
    ) -> Result<(u32, u32), FileSizeLimitReached> {
        let avoided = journal.packed.as_mut().and_then(|packed| packed.avoided.as_mut());
        let mut found = self.available.lowest_fit(least);
        if let Some(avoided) = avoided
            .as_ref()
            .filter(|avoided| found.is_some_and(|start| start > avoided.start))
        {
            let mut after = self.available.within(avoided.end.min(self.file_pages)..self.file_pages);
            found = after.find(|run| run.len() >= least as usize).map(|run| run.start);
        }
        let Some(start) = found else {
            return self.grow(journal, least).map(|start| (start, least));
        };
        let run = self.available.within(start..start.saturating_add(most)).next();
        let length = run.map_or(least, |run| run.end - start);
        // What is left of this free run may now begin inside the avoided range. Move the range's start up to it, or the
        // next allocation would skip those pages and leave a hole.
        if let Some(avoided) = avoided.filter(|avoided| start <= avoided.start) {
            avoided.start = avoided.start.max(start + length);
        }
        self.take_at(journal, start, length);
        Ok((start, length))
    }

    /// Lengthens the last allocated run to `pages` if it grew the file and the limit allows. Returns the run's length.
    pub(super) fn extend_growth(
        &mut self,
        journal: &mut PageAllocationUndoLog,
        start: u32,
        length: u32,
        pages: u32,
    ) -> u32 {
        let has_grown = start >= journal.file_pages && start + length == self.file_pages;
        // Unused pages of a long run must not be what the rest of the checkpoint lacks.
        let is_space_short = journal.urgent || self.full || self.growth_left() < 2 * pages;
        if !has_grown || is_space_short || length >= pages || self.grow(journal, pages - length).is_err() {
            return length;
        }
        // `release_unused` expects one journal entry per run.
        journal.taken.truncate(journal.taken.len() - 2);
        journal.taken.push((start, pages));
        pages
    }

    fn take_at(&mut self, journal: &mut PageAllocationUndoLog, start: u32, length: u32) {
        assert!(start >= FIRST_DATA_PAGE, "rule 6: a meta page is never allocated");
        assert!(
            start + length <= self.file_pages,
            "rule 8: only `grow` extends the file"
        );
        // After a restart any free page may be a hole, but only long ranges are punched: assume short ones have blocks.
        let unknown = if length >= CHUNK_PAGES {
            &self.unbacked
        } else {
            &self.punched
        };
        if !unknown.disjoint(start, length) {
            journal.holes.unite(start..start + length);
        }
        self.available.remove(start, length);
        for pages in self.unbacked.within(start..start + length) {
            journal.unbacked.unite(pages);
        }
        if let Some(backed) = &mut journal.backed {
            backed.subtract(start..start + length);
        }
        self.unbacked.subtract(start..start + length);
        self.punched.subtract(start..start + length);
        journal.taken.push((start, length));
    }

    fn track_backed(&self, journal: &mut PageAllocationUndoLog) {
        if journal.backed.is_none() && (journal.urgent || self.full) {
            journal.backed = Some(self.backed());
        }
    }

    /// The sets of free pages to allocate from, in order of preference. While disk space is short, pages with disk
    /// blocks come first: a single write to a hole can abort a checkpoint for which the reserve had space.
    fn candidates<'a>(&'a self, journal: &'a PageAllocationUndoLog) -> impl Iterator<Item = &'a PageRangeSet> {
        journal.backed.iter().chain((!self.full).then_some(&self.available))
    }

    /// Finds `pages` consecutive pages in `set`. Only an urgent checkpoint may use the pages reserved for a full disk.
    fn fit(&self, set: &PageRangeSet, journal: &PageAllocationUndoLog, pages: u32) -> Option<u32> {
        if !journal.urgent && self.usable_pages() < self.reserve.saturating_add(pages) {
            return None;
        }
        set.fit(pages)
    }

    /// Pages by which the file may still grow.
    pub(super) fn growth_left(&self) -> u32 {
        self.limit.min(FILE_PAGES_MAX).saturating_sub(self.file_pages)
    }

    fn grow(&mut self, journal: &mut PageAllocationUndoLog, pages: u32) -> Result<u32, FileSizeLimitReached> {
        if self.growth_left() < pages {
            return Err(FileSizeLimitReached);
        }
        let start = self.file_pages;
        self.file_pages += pages;
        assert!(self.file_pages <= self.limit, "rule 8: the file stays within its limit");
        journal.unbacked.insert(start, pages);
        journal.taken.push((start, pages));
        Ok(start)
    }

    /// Returns pages that this checkpoint allocated but did not write.
    pub(super) fn release_unused(&mut self, journal: &mut PageAllocationUndoLog, start: u32, length: u32) {
        let whole = journal
            .taken
            .iter()
            .rposition(|&(from, pages)| from <= start && start + length == from + pages);
        let index = whole.expect("the tail of a run of this checkpoint");
        journal.taken[index].1 -= length;
        if journal.taken[index].1 == 0 {
            journal.taken.swap_remove(index);
        }
        self.available.insert(start, length);
        if let Some(backed) = &mut journal.backed {
            backed.insert(start, length);
        }
        for pages in journal.unbacked.within(start..start + length) {
            if let Some(backed) = &mut journal.backed {
                backed.subtract(pages.clone());
            }
            self.unbacked.unite(pages);
        }
    }

    /// Undoes an aborted checkpoint's allocations. Returns true if the file grew and must be truncated again.
    pub(super) fn undo(&mut self, journal: PageAllocationUndoLog) -> bool {
        for (start, length) in journal.taken {
            self.available.insert(start, length);
        }
        for (start, length) in journal.unbacked.iter() {
            self.unbacked.unite(start..start + length);
        }
        let grown = self.file_pages > journal.file_pages;
        if grown {
            self.available.subtract(journal.file_pages..self.file_pages);
            self.unbacked.subtract(journal.file_pages..self.file_pages);
            self.file_pages = journal.file_pages;
        }
        grown
    }

    /// Makes freed pages reusable once neither a meta page on disk nor a reader references them. Examines up to
    /// `budget` page ranges from `cursor`, and returns true when the pass is complete. `older` is the commit number of
    /// the older meta page; `live` has the numbers of all commits that readers hold, except the newest.
    pub(super) fn reclaim(&mut self, cursor: &mut PageReclaimCursor, older: u64, live: &[u64], budget: usize) -> bool {
        // This takes more than constant time: it visits every pending commit.
        debug_assert!(
            self.pending.is_sorted_by_key(|batch| batch.generation),
            "rule 6: freed pages wait in the order of their commits"
        );
        for _ in 0..budget {
            let Some(batch) = self
                .pending
                .get_mut(cursor.batch)
                .filter(|batch| batch.generation <= older)
            else {
                self.pending
                    .retain(|batch| !batch.runs.is_empty() || batch.generation > older);
                return true;
            };
            let Some(freed) = batch.runs.get(cursor.run).copied() else {
                *cursor = PageReclaimCursor {
                    batch: cursor.batch + 1,
                    run: 0,
                };
                continue;
            };
            if live
                .iter()
                .any(|&root| freed.written_in <= root && root < batch.generation)
            {
                cursor.run += 1;
            } else {
                batch.runs.swap_remove(cursor.run);
                self.available.insert(freed.start, freed.length);
            }
        }
        false
    }

    /// The number of pages that a reader of the commit with this generation keeps from being reused.
    pub(super) fn held_pages(&self, root: u64) -> u64 {
        let batches = self.pending.iter().filter(|batch| root < batch.generation);
        let held = batches
            .flat_map(|batch| &batch.runs)
            .filter(|freed| freed.written_in <= root);
        held.map(|freed| u64::from(freed.length)).sum()
    }

    /// The freed pages that only the readers of the commits `live`, in ascending order, keep from being reused. `older`
    /// is the commit number of the older meta page.
    pub(super) fn pinned<'a>(&'a self, older: u64, live: &'a [u64]) -> impl Iterator<Item = Range<u32>> + 'a {
        let batches = self.pending.iter().filter(move |batch| batch.generation <= older);
        batches.flat_map(move |batch| {
            let newest_reader = live[..live.partition_point(|root| *root < batch.generation)].last();
            let runs = batch.runs.iter();
            let runs = runs.filter(move |freed| newest_reader.is_some_and(|root| freed.written_in <= *root));
            runs.map(|freed| freed.start..freed.start + freed.length)
        })
    }

    /// Encodes the free list of a commit that frees `freed`. The file's length is stored separately, in the meta page.
    pub(super) fn encode(&self, freed: &[FreedPageRange]) -> Vec<u8> {
        let mut free: Vec<(u32, u32)> = self.available.iter().collect();
        let pending = self.pending.iter().flat_map(|batch| &batch.runs);
        free.extend(pending.map(|freed| (freed.start, freed.length)));
        let mut out = Vec::with_capacity(free.len() * 4 + 16);
        encode_runs(&mut out, free);
        encode_runs(
            &mut out,
            freed.iter().map(|freed| (freed.start, freed.length)).collect(),
        );
        out
    }

    /// Decodes the free list of commit `generation` in a file of `file_pages` pages. `None` if it is malformed.
    pub(super) fn decode(mut bytes: &[u8], generation: u64, file_pages: u32) -> Option<FreeSpace> {
        let available = decode_runs(&mut bytes, file_pages)?;
        let freed = decode_runs(&mut bytes, file_pages)?;
        if freed.iter().any(|(start, length)| !available.disjoint(start, length)) {
            return None;
        }
        let runs: Vec<FreedPageRange> = freed
            .iter()
            .map(|(start, length)| FreedPageRange {
                start,
                length,
                written_in: 0,
            })
            .collect();
        let pending = if runs.is_empty() {
            Vec::new()
        } else {
            vec![PagesFreedByCommit { generation, runs }]
        };
        // The file does not record which free pages have disk blocks allocated, so assume that any may be a hole.
        let unbacked = available.clone();
        Some(FreeSpace {
            available,
            unbacked,
            pending,
            file_pages,
            limit: FILE_PAGES_MAX,
            ..FreeSpace::default()
        })
    }
}

/// Encodes runs of contiguous pages as gaps and lengths, merging adjacent runs.
fn encode_runs(out: &mut Vec<u8>, mut runs: Vec<(u32, u32)>) {
    runs.sort_unstable();
    runs.dedup_by(|next, run| {
        assert!(run.0 + run.1 <= next.0, "pages {} are free twice", next.0);
        let joins = run.0 + run.1 == next.0;
        run.1 += if joins { next.1 } else { 0 };
        joins
    });
    put_varint(out, runs.len() as u64);
    let mut end = 0;
    for (start, length) in runs {
        put_varint(out, u64::from(start - end));
        put_varint(out, u64::from(length));
        end = start + length;
    }
}

pub(super) fn decode_runs(bytes: &mut &[u8], file_pages: u32) -> Option<PageRangeSet> {
    let count = take_varint(bytes)?;
    let mut runs = PageRangeSet::default();
    let mut end = 0u64;
    for _ in 0..count {
        let start = end.checked_add(take_varint(bytes)?)?;
        let length = take_varint(bytes)?;
        end = start.checked_add(length)?;
        if length == 0 || start < u64::from(FIRST_DATA_PAGE) || end > u64::from(file_pages) {
            return None;
        }
        let start = start as u32;
        let length = length as u32;
        if !runs.disjoint(start, length) {
            return None;
        }
        runs.insert(start, length);
    }
    Some(runs)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(pages: u32) -> FreeSpace {
        FreeSpace {
            file_pages: pages,
            limit: 1000,
            ..FreeSpace::default()
        }
    }

    #[test]
    fn only_a_run_that_grew_the_file_is_extended_and_only_far_from_the_limit() {
        let mut space = space(40);
        space.available.insert(8, 32);
        let mut journal = space.journal(false, None);
        assert_eq!(space.take_some(&mut journal, 32), Ok((8, 32)));
        assert_eq!(space.extend_growth(&mut journal, 8, 32, 400), 32);
        assert_eq!(space.take_some(&mut journal, 32), Ok((40, 32)));
        assert_eq!(space.extend_growth(&mut journal, 40, 32, 400), 400);
        assert_eq!(space.take_some(&mut journal, 32), Ok((440, 32)));
        assert_eq!(space.extend_growth(&mut journal, 440, 32, 400), 32);
        space.release_unused(&mut journal, 41, 399);
        assert_eq!((space.file_pages, space.available.pages()), (472, 399));
        assert!(space.undo(journal));
        assert_eq!((space.file_pages, space.available.pages()), (40, 32));
    }

    #[test]
    fn allocation_fills_holes_then_grows_up_to_the_limit() {
        let mut space = space(20);
        space.available.insert(5, 3);
        space.available.insert(12, 1);
        let mut journal = space.journal(false, None);
        assert_eq!(space.take_some(&mut journal, 32), Ok((5, 2)));
        assert_eq!(space.take_some(&mut journal, 32), Ok((7, 1)));
        assert_eq!(space.take(&mut journal, 2), Ok(20));
        space.limit = 23;
        assert_eq!(space.take_some(&mut journal, 32), Ok((12, 1)));
        assert_eq!(space.take_some(&mut journal, 32), Ok((22, 1)));
        assert_eq!(space.take_some(&mut journal, 32), Err(FileSizeLimitReached));
        assert!(space.undo(journal));
        assert_eq!(space.file_pages, 20);
        assert_eq!(space.available.iter().collect::<Vec<_>>(), [(5, 3), (12, 1)]);
    }

    #[test]
    fn very_large_value_begins_in_the_free_tail_beyond_the_reserve() {
        let mut space = space(3000);
        (space.reserve, space.limit) = (500, 10_000);
        space.available.insert(1000, 2000);
        let mut journal = space.journal(false, None);
        assert_eq!(space.take(&mut journal, 4000), Ok(1500));
        assert_eq!((space.file_pages, space.backed_pages()), (5500, 500));
        assert!(space.undo(journal));
        assert_eq!((space.file_pages, space.backed_pages()), (3000, 2000));
    }

    #[test]
    fn the_reserve_is_for_urgent_checkpoints() {
        let mut space = space(20);
        (space.reserve, space.limit) = (4, 20);
        space.available.insert(10, 5);
        let mut journal = space.journal(false, None);
        assert_eq!(space.take(&mut journal, 1), Ok(10));
        assert_eq!(space.take(&mut journal, 1), Err(FileSizeLimitReached));
        let mut urgent = space.journal(true, None);
        assert_eq!(space.take(&mut urgent, 4), Ok(11));
    }

    #[test]
    fn pages_are_reclaimed_once_no_meta_or_reader_references_them() {
        let mut space = space(20);
        space.pending.push(PagesFreedByCommit {
            generation: 7,
            runs: vec![
                FreedPageRange {
                    start: 5,
                    length: 1,
                    written_in: 3,
                },
                FreedPageRange {
                    start: 8,
                    length: 2,
                    written_in: 6,
                },
            ],
        });
        assert!(space.reclaim(&mut PageReclaimCursor::default(), 6, &[], 9));
        assert_eq!(space.available.pages(), 0, "the older meta page still references them");
        assert_eq!(space.held_pages(4), 1);
        assert!(space.reclaim(&mut PageReclaimCursor::default(), 7, &[4], 9));
        assert_eq!(
            space.available.iter().collect::<Vec<_>>(),
            [(8, 2)],
            "written after the reader's root"
        );
        assert!(space.reclaim(&mut PageReclaimCursor::default(), 7, &[], 9));
        assert_eq!(space.available.pages(), 3);
        assert_eq!(space.used_pages(), 17);
    }

    #[test]
    fn free_list_round_trips_and_rejects_overlaps() {
        let mut space = space(20);
        space.available.insert(5, 3);
        space.pending.push(PagesFreedByCommit {
            generation: 3,
            runs: vec![FreedPageRange {
                start: 8,
                length: 1,
                written_in: 1,
            }],
        });
        let bytes = space.encode(&[FreedPageRange {
            start: 12,
            length: 2,
            written_in: 2,
        }]);
        let again = FreeSpace::decode(&bytes, 4, 20).unwrap();
        assert_eq!(again.available.iter().collect::<Vec<_>>(), [(5, 4)]);
        assert_eq!((again.pending.len(), again.pending[0].generation), (1, 4));
        assert!(FreeSpace::decode(&bytes, 4, 13).is_none(), "beyond the file");
        for length in 0..bytes.len() {
            assert!(FreeSpace::decode(&bytes[..length], 4, 20).is_none());
        }
        let twice = space.encode(&[FreedPageRange {
            start: 6,
            length: 1,
            written_in: 2,
        }]);
        assert!(FreeSpace::decode(&twice, 4, 20).is_none());
    }
}
