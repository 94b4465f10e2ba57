//! The second phase of a defragmentation: closes the holes of the file in place, whatever the sizes of its values.
//!
//! Filling holes from the end of the file fails if they are shorter than the values there. So a *slide* empties the
//! file from its first holes on, a few pages per checkpoint, and the holes that it passes merge into one gap:
//!
//! ```text
//! | packed | gap | freed by the last checkpoint | moving | not reached | parked |
//! ```
//!
//! Pages move to the start of the gap. While the gap is too short, they are parked after the end of the file, which
//! makes it longer. So about two checkpoints' worth is parked in all, and it moves into the gap at the end.

use super::page_map::{PageMap, key_prefix};
use crate::limits::pages::{PACK_EXTENTS_MIN, PACK_FREE_PERCENT, PACK_KEPT_FREE_PERCENT, PACK_SLIDES_MAX};
use crate::pages::page::{FIRST_DATA_PAGE, TreeId};
use std::collections::BTreeSet;
use std::ops::Range;

/// The free pages that a packed file may have beyond [`PACK_FREE_PERCENT`].
const PACK_SLACK_PAGES: u32 = 2;
/// A step of packing moves at most one extent for every N pages in use.
const PACK_EXTENTS_PART: u32 = 64;

/// The nodes and extents that one checkpoint moves.
pub(crate) struct Moves {
    pub pages: Range<u32>,
    /// The trees and key prefixes that lead to the nodes and extents which the checkpoint has not reached yet.
    keys: BTreeSet<(u8, Vec<u8>)>,
}

impl Moves {
    pub(super) fn visits(&self, tree: TreeId, low: &[u8], upper: Option<&[u8]>) -> bool {
        let first = self.keys.range((tree as u8, key_prefix(low).to_vec())..).next();
        first.is_some_and(|(of, key)| *of == tree as u8 && upper.is_none_or(|upper| key[..] < *upper))
    }

    pub(super) fn enter_leaf(&mut self, tree: TreeId, upper: Option<&[u8]>) {
        let is_reached = |(of, key): &(u8, Vec<u8>)| match upper {
            Some(upper) => (*of, &key[..]) < (tree as u8, key_prefix(upper)),
            None => *of <= tree as u8,
        };
        while self.keys.first().is_some_and(is_reached) {
            self.keys.pop_first();
        }
    }
}

/// The progress of the phase.
#[derive(Default)]
pub(crate) struct Packing {
    slides: u32,
    /// Whether a slide is running or has just ended. Otherwise the parked pages are moving.
    is_sliding: bool,
    /// The pages that are left to empty.
    left: Range<u32>,
    /// Where the gap ends: the first page that the last checkpoint freed.
    gap_end: u32,
}

impl Packing {
    /// Whether the slide, or the return of the parked pages, has ended.
    pub(crate) fn is_pass_done(&self, map: &PageMap) -> bool {
        map.range(self.left.clone()).next().is_none()
    }

    /// Begins the next pass, once the pages that the last one freed can be reused. Returns false if none is needed.
    pub(crate) fn begin_pass(&mut self, map: &PageMap, used_pages: u32) -> bool {
        let end = map.end();
        if std::mem::take(&mut self.is_sliding) && end > self.left.end {
            self.left = self.left.end..end;
            return true;
        }
        let percent = |percent: u32| (u64::from(used_pages) * u64::from(percent) / 100) as u32;
        if end.saturating_sub(used_pages) <= percent(PACK_FREE_PERCENT) + PACK_SLACK_PAGES
            || self.slides == PACK_SLIDES_MAX
        {
            return false;
        }
        let mut used = FIRST_DATA_PAGE;
        let first = map.range(..).find(|(page, owner)| {
            let free = page.saturating_sub(used);
            used += owner.pages;
            free > percent(PACK_KEPT_FREE_PERCENT)
        });
        let Some((first, _)) = first else { return false };
        *self = Packing {
            slides: self.slides + 1,
            is_sliding: true,
            left: first..end,
            gap_end: first,
        };
        true
    }

    /// The pages that a checkpoint must not write to, because they are about to join the gap.
    pub(crate) fn avoided(&self) -> Option<Range<u32>> {
        self.is_sliding.then_some(self.gap_end..self.left.end)
    }

    /// The next nodes and extents to move: at least one, and about `pages_max` pages.
    pub(crate) fn next_moves(&self, map: &PageMap, pages_max: u32, used_pages: u32) -> Moves {
        // Moving an extent rewrites its leaf, which leaves a hole in the packed part until a later node fills it.
        let extents_max = (used_pages / PACK_EXTENTS_PART).max(PACK_EXTENTS_MIN);
        let mut pages = 0;
        let mut extents = 0;
        let mut moves = Moves {
            pages: self.left.start..self.left.start,
            keys: BTreeSet::new(),
        };
        for (page, owner) in map.range(self.left.clone()) {
            pages += owner.pages;
            extents += u32::from(owner.is_extent);
            if !moves.keys.is_empty() && (pages > pages_max || extents > extents_max) {
                break;
            }
            moves.pages.end = page + owner.pages;
            moves.keys.insert((owner.tree, owner.key_prefix().to_vec()));
        }
        moves
    }

    /// Records that `moves` have committed.
    pub(crate) fn advance(&mut self, moves: &Moves) {
        self.gap_end = moves.pages.start;
        self.left.start = moves.pages.end.min(self.left.end);
    }
}
