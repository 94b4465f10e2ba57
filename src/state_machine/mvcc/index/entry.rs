//! An entry: a key and the address of its revision list, in one allocation that never moves.
//!
//! A key keeps its entry until it is pruned, even when it moves between leaves. The separators of inner nodes are
//! entries too, without a list. An entry costs 16 bytes plus the key.

use super::list::{KeyRevisions, RevisionList, RevisionListHeader};
use super::sync::{AtomicPtr, AtomicU32, Ordering};
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::mem::offset_of;
use std::ptr::null_mut;
use std::sync::atomic;

#[repr(C)]
struct IndexEntryHeader {
    /// The key's revision list; null in a separator.
    list: AtomicPtr<RevisionListHeader>,
    /// The length of the key's newest value. The writer stores it after it has appended that value's revision.
    value_length: AtomicU32,
    /// The key's length, and its [`SHARE`]s. The key follows directly, so this cannot be one of loom's larger atomics.
    key_length: atomic::AtomicU32,
}

/// The top two bits of `key_length` count the entry's owners beyond the first: the tree and each [`super::SharedKey`].
const SHARE: u32 = 1 << 30;
/// The largest such count.
pub(super) const SHARES_MAX: u32 = u32::MAX / SHARE;

/// The byte offset of the key in an index entry: directly after the last field of `IndexEntryHeader`.
const KEY: usize = offset_of!(IndexEntryHeader, key_length) + size_of::<u32>();

/// A pointer to an index entry (a key and its revision list). Copying it copies the pointer; freeing is explicit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry(*mut IndexEntryHeader);

impl Entry {
    /// The null entry, which fills the unused slots of a node. Never dereferenced.
    pub(crate) const NONE: Entry = Entry(null_mut());

    /// Allocates the index entry of `key`, with its revision list.
    pub(crate) fn new(key: &[u8], list: RevisionList) -> Entry {
        Entry::allocate(key, list.address())
    }

    /// A separator for an inner node: an entry with a key but no revision list.
    pub(crate) fn separator(key: &[u8]) -> Entry {
        Entry::allocate(key, null_mut())
    }

    fn allocate(key: &[u8], list: *mut RevisionListHeader) -> Entry {
        assert!(
            key.len() < SHARE as usize,
            "a key is far shorter than 1 GiB: requests are bounded"
        );
        let layout = layout(key.len());
        // SAFETY: the layout is never of size zero.
        let head = unsafe { alloc(layout) }.cast::<IndexEntryHeader>();
        if head.is_null() {
            handle_alloc_error(layout);
        }
        // SAFETY: the allocation is new and large enough for the head's fields and the key. It may be shorter than the
        // padded head, so the fields are written one by one.
        unsafe {
            (&raw mut (*head).list).write(AtomicPtr::new(list));
            (&raw mut (*head).value_length).write(AtomicU32::new(0));
            (&raw mut (*head).key_length).write(atomic::AtomicU32::new(key.len() as u32));
            head.cast::<u8>()
                .add(KEY)
                .copy_from_nonoverlapping(key.as_ptr(), key.len());
        }
        Entry(head)
    }

    pub(crate) fn address(self) -> *const u8 {
        self.0.cast()
    }

    /// The entry's key.
    ///
    /// # Safety
    /// The entry must not be freed during `'a`.
    pub(crate) unsafe fn key<'a>(self) -> &'a [u8] {
        // SAFETY: the caller guarantees that the entry is alive; length and key never change.
        unsafe {
            let length = (*self.0).key_length.load(Ordering::Relaxed) % SHARE;
            std::slice::from_raw_parts(self.0.cast::<u8>().add(KEY), length as usize)
        }
    }

    /// The key's revision list.
    ///
    /// # Safety
    /// The entry must not be freed or a separator. The list is valid for as long as the epoch that it was read in is
    /// pinned; for the writer, until it retires it.
    pub(crate) unsafe fn list(self) -> RevisionList {
        // SAFETY: the caller guarantees that the entry is alive; the field only ever points to lists. Acquire makes
        // their content visible.
        unsafe { RevisionList::from_address(self.list_field().load(Ordering::Acquire)) }
    }

    /// The revisions of the key that are visible now.
    ///
    /// # Safety
    /// As [`Entry::list`], during `'a`.
    pub(crate) unsafe fn revisions<'a>(self) -> KeyRevisions<'a> {
        // SAFETY: the caller guarantees that the entry is alive and not a separator.
        unsafe { self.list().revisions() }
    }

    /// Replaces the list with a larger one.
    ///
    /// # Safety
    /// The entry must not be freed or a separator; writer only.
    pub(crate) unsafe fn set_list(self, list: RevisionList) {
        // SAFETY: the caller guarantees that the entry is alive.
        unsafe { self.list_field() }.store(list.address(), Ordering::Release);
    }

    /// The length of the key's newest value.
    ///
    /// # Safety
    /// The entry must not be freed.
    pub(crate) unsafe fn value_length(self) -> usize {
        // SAFETY: the caller guarantees that the entry is alive.
        unsafe { (*self.0).value_length.load(Ordering::Acquire) as usize }
    }

    /// # Safety
    /// The entry must not be freed; writer only.
    pub(crate) unsafe fn set_value_length(self, length: usize) {
        // SAFETY: the caller guarantees that the entry is alive.
        unsafe {
            // Readers share the entry's cache line, which an unchanged length should not take from them.
            if self.value_length() != length {
                (*self.0)
                    .value_length
                    .store(u32::try_from(length).unwrap_or(u32::MAX), Ordering::Release);
            }
        }
    }

    /// The size of the entry's allocation, in bytes.
    ///
    /// # Safety
    /// The entry must not be freed.
    pub(crate) unsafe fn size(self) -> usize {
        // SAFETY: the caller guarantees that the entry is alive.
        layout(unsafe { self.key() }.len()).size()
    }

    /// Adds an owner, unless the entry has `shares_max` beside the tree already. Returns whether it was added.
    ///
    /// # Safety
    /// The entry is in the writer's tree.
    pub(crate) unsafe fn share(self, shares_max: u32) -> bool {
        // SAFETY: the tree keeps the entry alive.
        let word = unsafe { &(*self.0).key_length };
        // Only the writer adds owners, so the count cannot rise between the two steps.
        let has_room = word.load(Ordering::Relaxed) / SHARE < shares_max.min(SHARES_MAX);
        if has_room {
            word.fetch_add(SHARE, Ordering::Relaxed);
        }
        has_room
    }

    /// # Safety
    /// The entry must not be freed.
    pub(crate) unsafe fn is_shared(self) -> bool {
        // SAFETY: the caller guarantees that the entry is alive.
        unsafe { (*self.0).key_length.load(Ordering::Acquire) >= SHARE }
    }

    /// Frees the entry, not its list, unless it has another owner.
    ///
    /// # Safety
    /// Once per owner, when nobody can read the entry through that owner any more.
    pub(crate) unsafe fn free(self) {
        // SAFETY: the caller's ownership keeps the entry alive until here. Only the last owner finds a count of 0, and
        // it acquires the others' reads before it frees. The layout is the one that the entry was made with.
        unsafe {
            if !self.is_shared() || (*self.0).key_length.fetch_sub(SHARE, Ordering::AcqRel) < SHARE {
                dealloc(self.0.cast(), layout(self.key().len()));
            }
        }
    }

    unsafe fn list_field<'a>(self) -> &'a AtomicPtr<RevisionListHeader> {
        // SAFETY: the caller guarantees that the entry is alive; the reference covers this field alone.
        unsafe { &(*self.0).list }
    }
}

fn layout(key_length: usize) -> Layout {
    Layout::from_size_align(KEY + key_length, align_of::<IndexEntryHeader>())
        .expect("a key's length fits an allocation")
}
