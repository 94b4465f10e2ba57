//! Finds the patterns that match a key, without trying them one by one.
//!
//! A pattern is a list of whole segments, each a literal or a `*`, and a tail with which the next segment must begin.
//! For each depth the index maps a segment to the set of patterns that accept it there, and a lookup intersects these
//! sets along the key. A trie would have to follow both the literal and the `*` at every depth, so that patterns like
//! `/a/*/a/`, `/*/a/a/` and `/a/a/*/` would each add a path to walk.

use super::pattern::{Pattern, count_step};
use crate::limits::quotas::QUOTAS_MAX;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::ops::Bound;

const WORD_BITS: usize = u64::BITS as usize;
/// A bit for each pattern, by its slot.
type Bitmap = [u64; QUOTAS_MAX.div_ceil(WORD_BITS)];

/// The words of a [`Bitmap`] that are not zero, each with its number. Most sets have one pattern.
#[derive(Debug, Default)]
struct SlotSet(SmallVec<(usize, u64), 1>);

impl SlotSet {
    /// Adds a slot that is above all others in the set.
    fn push(&mut self, slot: usize) {
        let word = slot / WORD_BITS;
        let bit = 1 << (slot % WORD_BITS);
        match self.0.last_mut() {
            Some((last, bits)) if *last == word => *bits |= bit,
            _ => self.0.push((word, bit)),
        }
    }

    /// Adds the slots that are also in `candidates` to `result`. Returns whether there are any.
    fn select(&self, candidates: &Bitmap, result: &mut Bitmap) -> bool {
        let mut selected = 0;
        for &(word, bits) in &self.0 {
            result[word] |= bits & candidates[word];
            selected |= bits & candidates[word];
        }
        selected != 0
    }
}

/// What the patterns require of the segment at one depth.
#[derive(Debug, Default)]
struct Level {
    literals: BTreeMap<Box<[u8]>, SlotSet>,
    wildcards: SlotSet,
    /// The patterns that end here, by their text after the last slash.
    tails: BTreeMap<Box<[u8]>, SlotSet>,
}

impl Level {
    /// Selects the candidates whose tail is a prefix of `segment`. Each round shortens the segment.
    fn select_ending(&self, mut segment: &[u8], candidates: &Bitmap, matches: &mut Bitmap) {
        loop {
            count_step();
            let up_to = (Bound::Unbounded, Bound::Included(segment));
            let Some((tail, slots)) = self.tails.range::<[u8], _>(up_to).next_back() else {
                return;
            };
            let mut common = tail.iter().zip(segment).take_while(|(a, b)| a == b).count();
            if common == tail.len() {
                slots.select(candidates, matches);
                let Some(shorter) = common.checked_sub(1) else { return };
                common = shorter;
            }
            segment = &segment[..common];
        }
    }
}

/// An index over a list of at most [`QUOTAS_MAX`] patterns.
#[derive(Debug, Default)]
pub(super) struct PatternIndex {
    levels: Vec<Level>,
    /// The position in the list for each slot. Slots are given out in the order of insertion, and never move.
    positions: Vec<usize>,
}

impl PatternIndex {
    pub(super) fn of<'p>(patterns: impl Iterator<Item = &'p Pattern>) -> PatternIndex {
        let mut index = PatternIndex::default();
        (patterns.enumerate()).for_each(|(position, pattern)| index.insert(position, pattern));
        index
    }

    /// Updates the index after a pattern was inserted into the list.
    pub(super) fn insert(&mut self, position: usize, pattern: &Pattern) {
        let slot = self.positions.len();
        if position < slot {
            (self.positions.iter_mut()).for_each(|other| *other += usize::from(*other >= position));
        }
        self.positions.push(position);
        let mut segments = pattern.text().split(|byte| *byte == b'/').enumerate().peekable();
        while let Some((depth, segment)) = segments.next() {
            if depth == self.levels.len() {
                self.levels.push(Level::default());
            }
            let level = &mut self.levels[depth];
            match segment {
                _ if segments.peek().is_none() => level.tails.entry(segment.into()).or_default().push(slot),
                b"*" => level.wildcards.push(slot),
                _ => level.literals.entry(segment.into()).or_default().push(slot),
            }
        }
    }

    /// The positions of the patterns that match `key`, last first. That order decides which quota an error names.
    pub(super) fn matching(&self, key: &[u8]) -> SmallVec<usize, 8> {
        let mut candidates = Bitmap::default().map(|_| u64::MAX);
        let mut matches = Bitmap::default();
        let mut rest = key;
        for level in &self.levels {
            let slash = memchr::memchr(b'/', rest);
            let segment = &rest[..slash.unwrap_or(rest.len())];
            level.select_ending(segment, &candidates, &mut matches);
            let Some(slash) = slash else { break };
            let mut continuing = Bitmap::default();
            let literal = level.literals.get(segment);
            let has_literal = literal.is_some_and(|slots| slots.select(&candidates, &mut continuing));
            if !level.wildcards.select(&candidates, &mut continuing) && !has_literal {
                break;
            }
            (candidates, rest) = (continuing, &rest[slash + 1..]);
        }
        let mut positions = SmallVec::<usize, 8>::new();
        for (word, mut bits) in matches.into_iter().enumerate() {
            while bits != 0 {
                positions.push(self.positions[word * WORD_BITS + bits.trailing_zeros() as usize]);
                bits &= bits - 1;
            }
        }
        positions.sort_unstable_by(|a, b| b.cmp(a));
        positions
    }
}
