//! The revisions of one key: an append-only list with one writer and many readers that never wait.
//!
//! A list is one allocation: a header with an atomic length, a fixed number of element slots, their leases if any
//! element ever had one, and the origin of the first generation if its start was compacted. The writer fills the next
//! slot and then stores the new length with release ordering; a reader acquires the length and touches nothing beyond
//! it. A visible element never changes. When the list is full, the writer makes a larger copy and retires the old list.
//!
//! Sizes: 8 bytes of header, 16 per revision, 8 more per revision in a list with leases, and 16 for an origin. A read
//! checks the last element and otherwise does a binary search; version and create revision follow from the element in
//! O(1).

use super::KeyVersionMetadata;
use super::sync::{AtomicU32, Ordering, Slot, free};
use crate::mvcc::revision::Revision;
use std::alloc::{Layout, alloc, handle_alloc_error};
use std::marker::PhantomData;
use std::ptr::NonNull;

const HAS_ORIGIN: u32 = 1;
const HAS_LEASES: u32 = 2;
const CAPACITY_SHIFT: u32 = 2;
/// The most revisions that one key can have in the index at a time: 2^30, some 16 GiB.
const MAX_CAPACITY: usize = (u32::MAX >> CAPACITY_SHIFT) as usize;
/// The most slots that a list gains at once, so that one put cannot take the index far beyond its limit.
const GROWTH_MAX: usize = 1 << 18;

const ALIGN: usize = align_of::<Slot<RevisionListEntry>>();
const ELEMENTS: usize = size_of::<RevisionListHeader>().next_multiple_of(ALIGN);

/// One revision of a key.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RevisionListEntry {
    main: i64,
    sub: u32,
    /// The revision's position in its generation (the key's life from creation to deletion), counted from 1 at the
    /// generation's first element in this list; 0 is a tombstone.
    ordinal: u32,
}

impl RevisionListEntry {
    fn revision(self) -> Revision {
        Revision::new(self.main, self.sub)
    }

    fn is_tombstone(self) -> bool {
        self.ordinal == 0
    }
}

/// The create revision and version of a key's oldest retained revision, if compaction removed the key's creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CompactedKeyOrigin {
    pub create_revision: i64,
    pub version: i64,
}

pub(crate) struct RevisionListHeader {
    length: AtomicU32,
    /// The list's capacity, and flags for whether it stores leases and a `CompactedKeyOrigin`.
    shape: u32,
}

/// A pointer to a key's revision list. Copying it copies the pointer; freeing is explicit.
#[derive(Clone, Copy)]
pub(crate) struct RevisionList(NonNull<RevisionListHeader>);

impl RevisionList {
    /// An empty list with the given capacity.
    pub(crate) fn new(capacity: usize, origin: Option<CompactedKeyOrigin>, leases: bool) -> RevisionList {
        assert!(
            (1..=MAX_CAPACITY).contains(&capacity),
            "a key cannot have {capacity} revisions in the index: the limit is {MAX_CAPACITY}"
        );
        let flags = if origin.is_some() { HAS_ORIGIN } else { 0 } | if leases { HAS_LEASES } else { 0 };
        let shape = (capacity as u32) << CAPACITY_SHIFT | flags;
        let layout = layout(shape);
        // SAFETY: the layout is never of size zero.
        let memory = unsafe { alloc(layout) };
        let Some(header) = NonNull::new(memory.cast::<RevisionListHeader>()) else {
            handle_alloc_error(layout)
        };
        // SAFETY: the allocation is new, aligned for the header, and the offsets stay within `layout`.
        unsafe {
            header.write(RevisionListHeader {
                length: AtomicU32::new(0),
                shape,
            });
            for index in 0..capacity {
                memory
                    .add(ELEMENTS)
                    .cast::<Slot<RevisionListEntry>>()
                    .add(index)
                    .write(Slot::new(RevisionListEntry::default()));
            }
            if leases {
                for index in 0..capacity {
                    memory
                        .add(leases_offset(shape))
                        .cast::<Slot<i64>>()
                        .add(index)
                        .write(Slot::new(0));
                }
            }
            if let Some(origin) = origin {
                memory
                    .add(origin_offset(shape))
                    .cast::<CompactedKeyOrigin>()
                    .write(origin);
            }
        }
        RevisionList(header)
    }

    /// The list at an address taken with [`RevisionList::address`].
    ///
    /// # Safety
    /// The address must be of a list that is not freed.
    pub(crate) unsafe fn from_address(address: *mut RevisionListHeader) -> RevisionList {
        debug_assert!(!address.is_null());
        // SAFETY: a list's address is never null.
        RevisionList(unsafe { NonNull::new_unchecked(address) })
    }

    pub(crate) fn address(self) -> *mut RevisionListHeader {
        self.0.as_ptr()
    }

    /// The size of the list's allocation, in bytes.
    ///
    /// # Safety
    /// The list must not be freed.
    pub(crate) unsafe fn size(self) -> usize {
        // SAFETY: the caller guarantees that the list is alive.
        layout(unsafe { self.shape() }).size()
    }

    /// Frees the list.
    ///
    /// # Safety
    /// Once per list, when nobody can read it any more.
    pub(crate) unsafe fn free(self) {
        // SAFETY: the caller guarantees that the list is alive until here; the layout is the one it was made with.
        unsafe {
            #[cfg(loom)]
            (0..self.capacity()).for_each(|index| self.element(index).write(RevisionListEntry::default()));
            free(self.0.as_ptr().cast(), layout(self.shape()));
        }
    }

    /// The revisions that have been appended to the list so far.
    ///
    /// # Safety
    /// The list must not be freed during `'a`.
    pub(crate) unsafe fn revisions<'a>(self) -> KeyRevisions<'a> {
        // SAFETY: the caller guarantees that the list is alive. Acquire makes the elements below the length visible.
        let length = unsafe { (*self.0.as_ptr()).length.load(Ordering::Acquire) } as usize;
        KeyRevisions {
            list: self,
            length,
            borrowed: PhantomData,
        }
    }

    /// Appends a revision, or returns false if it does not fit. A tombstone ends the generation. Any other revision
    /// continues the current generation, or starts a new one after a tombstone.
    ///
    /// # Safety
    /// The list must not be freed; only one thread appends.
    pub(crate) unsafe fn push(self, revision: Revision, tombstone: bool, lease: i64) -> bool {
        // SAFETY: the caller guarantees that the list is alive.
        let revisions = unsafe { self.revisions() };
        let last = revisions.last();
        let element = RevisionListEntry {
            main: revision.main,
            sub: revision.sub,
            ordinal: if tombstone {
                0
            } else {
                last.map_or(0, |element| element.ordinal) + 1
            },
        };
        // SAFETY: one writer, as the caller guarantees.
        unsafe { self.push_element(element, lease) }
    }

    /// # Safety
    /// As `push`.
    unsafe fn push_element(self, element: RevisionListEntry, lease: i64) -> bool {
        // SAFETY: the caller guarantees that the list is alive, and no element at or beyond the length has a reader.
        unsafe {
            let length = (*self.0.as_ptr()).length.load(Ordering::Relaxed) as usize;
            let leases = self.shape() & HAS_LEASES != 0;
            if length == self.capacity() || (lease != 0 && !leases) {
                return false;
            }
            self.element(length).write(element);
            if leases {
                self.lease(length).write(lease);
            }
            (*self.0.as_ptr()).length.store(length as u32 + 1, Ordering::Release);
        }
        true
    }

    /// A copy with capacity for more revisions, and with leases if `leases` or if this list has them. A `tombstone`
    /// gets only its own slot, since most deleted keys stay deleted.
    ///
    /// # Safety
    /// The list must not be freed.
    pub(crate) unsafe fn grown(self, tombstone: bool, leases: bool) -> RevisionList {
        // SAFETY: the caller guarantees that the list is alive; the copy is not shared yet.
        unsafe {
            let revisions = self.revisions();
            let spare = if tombstone {
                1
            } else {
                (revisions.length / 2).clamp(2, GROWTH_MAX)
            };
            let capacity = revisions.length + spare;
            let leases = leases || self.shape() & HAS_LEASES != 0;
            let copy = RevisionList::new(capacity, revisions.origin(), leases);
            for index in 0..revisions.length {
                copy.push_element(revisions.element(index), revisions.lease(index));
            }
            copy
        }
    }

    /// A copy of the elements starting at `from`, with capacity for `spare` more.
    ///
    /// # Safety
    /// The list must not be freed, and `from` must be below its length.
    pub(crate) unsafe fn suffix(self, from: usize, spare: usize) -> RevisionList {
        // SAFETY: the caller guarantees that the list is alive; the copy is not shared yet.
        unsafe {
            let revisions = self.revisions();
            assert!(from < revisions.length, "a list is never empty");
            let first = revisions.element(from);
            let meta = revisions.meta(from);
            let origin = meta.and_then(|meta| CompactedKeyOrigin::of(meta.create_revision, meta.version, first.main));
            let leases = (from..revisions.length).any(|index| revisions.lease(index) != 0);
            let copy = RevisionList::new(revisions.length - from + spare, origin, leases);
            // Renumber from 1 the remaining revisions of the key's first generation (creation to deletion).
            let mut shift = first.ordinal.saturating_sub(1);
            for index in from..revisions.length {
                let mut element = revisions.element(index);
                match element.is_tombstone() {
                    true => shift = 0,
                    false => element.ordinal -= shift,
                }
                copy.push_element(element, revisions.lease(index));
            }
            copy
        }
    }

    unsafe fn shape(self) -> u32 {
        // SAFETY: the caller guarantees that the list is alive; the shape never changes.
        unsafe { (*self.0.as_ptr()).shape }
    }

    unsafe fn capacity(self) -> usize {
        // SAFETY: the caller guarantees that the list is alive.
        (unsafe { self.shape() } >> CAPACITY_SHIFT) as usize
    }

    unsafe fn element<'a>(self, index: usize) -> &'a Slot<RevisionListEntry> {
        // SAFETY: the list is alive and `index` is below its capacity, as the caller guarantees.
        unsafe {
            &*self
                .0
                .as_ptr()
                .cast::<u8>()
                .add(ELEMENTS)
                .cast::<Slot<RevisionListEntry>>()
                .add(index)
        }
    }

    unsafe fn lease<'a>(self, index: usize) -> &'a Slot<i64> {
        // SAFETY: the caller guarantees that the list is alive, has leases, and has capacity for `index`.
        unsafe {
            &*self
                .0
                .as_ptr()
                .cast::<u8>()
                .add(leases_offset(self.shape()))
                .cast::<Slot<i64>>()
                .add(index)
        }
    }
}

impl CompactedKeyOrigin {
    /// The create revision and version to store with a revision list whose first element was written at `main`. `None`
    /// if that write created the key.
    pub(crate) fn of(create_revision: i64, version: i64, main: i64) -> Option<CompactedKeyOrigin> {
        (version != 1 || create_revision != main).then_some(CompactedKeyOrigin {
            create_revision,
            version,
        })
    }
}

fn leases_offset(shape: u32) -> usize {
    ELEMENTS + (shape >> CAPACITY_SHIFT) as usize * size_of::<Slot<RevisionListEntry>>()
}

fn origin_offset(shape: u32) -> usize {
    let leases = if shape & HAS_LEASES != 0 {
        size_of::<Slot<i64>>()
    } else {
        0
    };
    leases_offset(shape) + (shape >> CAPACITY_SHIFT) as usize * leases
}

fn layout(shape: u32) -> Layout {
    let origin = if shape & HAS_ORIGIN != 0 {
        size_of::<CompactedKeyOrigin>()
    } else {
        0
    };
    // The capacity is below 2^30, so the size is far from overflowing.
    Layout::from_size_align(origin_offset(shape) + origin, ALIGN).expect("a list's size fits an allocation")
}

/// The revisions of one key that were visible when the length of its revision list was loaded.
#[derive(Clone, Copy)]
pub(crate) struct KeyRevisions<'a> {
    list: RevisionList,
    length: usize,
    borrowed: PhantomData<&'a RevisionListHeader>,
}

impl KeyRevisions<'_> {
    pub(crate) fn len(&self) -> usize {
        self.length
    }

    /// The position of the newest revision whose main is at most `at_main`.
    pub(crate) fn position_at(&self, at_main: i64) -> Option<usize> {
        self.position_by(|element| element.main <= at_main)
    }

    /// The position of the newest revision below `revision`.
    #[cfg(test)]
    pub(crate) fn position_before(&self, revision: Revision) -> Option<usize> {
        self.position_by(|element| element.revision() < revision)
    }

    /// The last position whose element satisfies a condition that holds for a prefix of the list.
    fn position_by(&self, holds: impl Fn(RevisionListEntry) -> bool) -> Option<usize> {
        let mut low = 0;
        let mut high = self.length;
        if high > 0 && holds(self.element(high - 1)) {
            return Some(high - 1);
        }
        while low < high {
            let middle = low + (high - low) / 2;
            match holds(self.element(middle)) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low.checked_sub(1)
    }

    /// The key's version at position `index`; `None` for a tombstone.
    pub(crate) fn meta(&self, index: usize) -> Option<KeyVersionMetadata> {
        let element = self.element(index);
        let back = element.ordinal.checked_sub(1)?;
        let first = index - back as usize;
        let generation_start = CompactedKeyOrigin {
            create_revision: self.element(first).main,
            version: 1,
        };
        let origin = if first == 0 {
            self.origin().unwrap_or(generation_start)
        } else {
            generation_start
        };
        Some(KeyVersionMetadata {
            revision: element.revision(),
            create_revision: origin.create_revision,
            version: origin.version + i64::from(back),
            lease: self.lease(index),
        })
    }

    /// The newest version at `at_main`; `None` if the key did not exist then.
    pub(crate) fn meta_at(&self, at_main: i64) -> Option<KeyVersionMetadata> {
        self.position_at(at_main).and_then(|index| self.meta(index))
    }

    /// The newest version; `None` if the key is deleted.
    pub(crate) fn newest(&self) -> Option<KeyVersionMetadata> {
        self.length.checked_sub(1).and_then(|index| self.meta(index))
    }

    /// The revision at position `index`, and whether it is a tombstone.
    pub(crate) fn revision(&self, index: usize) -> (Revision, bool) {
        let element = self.element(index);
        (element.revision(), element.is_tombstone())
    }

    /// How many revisions a compaction at `compact_main` removes from the front of the list: all that precede the
    /// newest revision at or below `compact_main`, and that one too if it is a tombstone below `compact_main`.
    pub(crate) fn obsolete_at(&self, compact_main: i64) -> usize {
        match self.position_at(compact_main) {
            None => 0,
            Some(index) => {
                let newest = self.element(index);
                index + usize::from(newest.is_tombstone() && newest.main < compact_main)
            }
        }
    }

    fn last(&self) -> Option<RevisionListEntry> {
        self.length.checked_sub(1).map(|index| self.element(index))
    }

    fn element(&self, index: usize) -> RevisionListEntry {
        assert!(index < self.length, "element {index} of {}", self.length);
        // SAFETY: the list is alive during the borrow; below the acquired length nobody writes.
        unsafe { self.list.element(index).read() }
    }

    fn lease(&self, index: usize) -> i64 {
        assert!(index < self.length, "lease {index} of {}", self.length);
        // SAFETY: the list is alive, nobody writes below its length, and the flag says that it has leases.
        unsafe {
            match self.list.shape() & HAS_LEASES {
                0 => 0,
                _ => self.list.lease(index).read(),
            }
        }
    }

    fn origin(&self) -> Option<CompactedKeyOrigin> {
        // SAFETY: the list is alive during the borrow; the flag says that an origin was written when it was made.
        unsafe {
            let shape = self.list.shape();
            let pointer = self
                .list
                .address()
                .cast::<u8>()
                .add(origin_offset(shape))
                .cast::<CompactedKeyOrigin>();
            (shape & HAS_ORIGIN != 0).then(|| pointer.read())
        }
    }
}
