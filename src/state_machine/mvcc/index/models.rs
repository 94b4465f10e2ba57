//! loom models of the index's shared memory, checked under every interleaving that the memory model allows
//! (`scripts/loom`).
//!
//! Only `tests/models` compiles this file, so that loom builds a few files instead of the whole server. loom runs the
//! real `cell`, `list` and `entry` on its own atomics and cells. Memory is overwritten when it is freed (see
//! `RevisionList::free`), so a use after free is a race and fails the model.

use super::NEWEST;
use super::cell::RcuCell;
use super::entry::Entry;
use super::list::RevisionList;
use super::sync::{Slot, pin};
use crate::mvcc::revision::Revision;
use loom::sync::Arc;

/// The published state of the modelled index: one key's entry, and the newest main revision that a reader may read.
struct LoomIndexState {
    entry: Entry,
    last_main: i64,
    /// Stands in for the view. Overwritten on drop, so that loom detects a later read.
    view: Slot<i64>,
}

// SAFETY: the entry is only read through this type, and is freed only when it has no readers.
unsafe impl Send for LoomIndexState {}
// SAFETY: as for `Send`: the entry is only read, and is freed only when it has no readers.
unsafe impl Sync for LoomIndexState {}

impl LoomIndexState {
    fn new(entry: Entry, last_main: i64) -> LoomIndexState {
        LoomIndexState {
            entry,
            last_main,
            view: Slot::new(last_main),
        }
    }
}

impl Drop for LoomIndexState {
    fn drop(&mut self) {
        // SAFETY: loom checks that no reader accesses the slot.
        unsafe { self.view.write(-1) };
    }
}

type Cell = RcuCell<LoomIndexState, Vec<RetiredRevisionList>>;

/// A revision list that a larger copy has replaced, and that waits to be freed.
struct RetiredRevisionList(RevisionList);

// SAFETY: nothing else accesses the list when it is dropped.
unsafe impl Send for RetiredRevisionList {}

impl Drop for RetiredRevisionList {
    fn drop(&mut self) {
        // SAFETY: the list is retired only once.
        unsafe { self.0.free() };
    }
}

/// A new entry with one revision, `main`, in a list of the given capacity.
fn entry(main: i64, capacity: usize) -> Entry {
    let list = RevisionList::new(capacity, None, false);
    // SAFETY: the list is new.
    assert!(unsafe { list.push(Revision::new(main, 0), false, 0) });
    Entry::new(b"k", list)
}

/// Models a put of an existing key: appends to its revision list, or replaces the list with a larger one.
fn append(entry: Entry, main: i64, lease: i64) -> Vec<RetiredRevisionList> {
    // SAFETY: only the writer calls this, and it frees memory only when it publishes.
    unsafe {
        let list = entry.list();
        if list.push(Revision::new(main, 0), false, lease) {
            return Vec::new();
        }
        let grown = list.grown(false, lease != 0);
        assert!(grown.push(Revision::new(main, 0), false, lease));
        entry.set_list(grown);
        vec![RetiredRevisionList(list)]
    }
}

/// Pins the published index state once, checks that it is consistent, and returns its revision.
fn read(cell: &Cell) -> i64 {
    let guard = pin();
    let state = cell.load(&guard);
    // SAFETY: the state is pinned. loom checks the accesses.
    let (view, revisions) = unsafe { (state.view.read(), state.entry.revisions()) };
    assert_eq!(view, state.last_main, "the view is the state's own");
    let meta = revisions
        .meta_at(state.last_main)
        .expect("the key exists in every state");
    assert_eq!(
        meta.revision.main, state.last_main,
        "the newest revision of the state is there"
    );
    assert_eq!(meta.version, state.last_main - 1);
    assert_eq!(meta.create_revision, 2);
    let oldest = revisions.meta_at(2).expect("nothing was pruned");
    assert_eq!((oldest.revision.main, oldest.version), (2, 1));
    drop(guard);
    view
}

#[test]
fn a_reader_sees_whole_states_in_order() {
    loom::model(|| {
        let entry = entry(2, 2);
        let cell = Arc::new(RcuCell::new(LoomIndexState::new(entry, 2)));
        let readers: Vec<_> = (0..1)
            .map(|_| {
                let cell = Arc::clone(&cell);
                loom::thread::spawn(move || {
                    let first = read(&cell);
                    let second = read(&cell);
                    assert!(first <= second, "a state never goes back");
                })
            })
            .collect();
        // The first append fits in the revision list; the second needs a larger list with leases.
        for (main, lease) in [(3, 0), (4, 9)] {
            let garbage = append(entry, main, lease);
            cell.replace(LoomIndexState::new(entry, main), garbage);
        }
        readers
            .into_iter()
            .for_each(|reader| reader.join().expect("the reader ends"));
        assert_eq!(read(&cell), 4);
        // All guards are gone, so both old states are released, by whichever thread unpinned last.
        let released: Vec<i64> = cell.released().map(|(state, _)| state.last_main).collect();
        assert!(released == [3, 2] || released == [2, 3]);
    });
}

#[test]
fn unpublished_revisions_do_no_harm() {
    loom::model(|| {
        let entry = entry(2, 3);
        let cell = Arc::new(RcuCell::new(LoomIndexState::new(entry, 2)));
        let reader = {
            let cell = Arc::clone(&cell);
            loom::thread::spawn(move || read(&cell))
        };
        // Three appends before one publication: two fit in the revision list, the third does not.
        let mut garbage = Vec::new();
        (3..6).for_each(|main| garbage.extend(append(entry, main, 0)));
        cell.replace(LoomIndexState::new(entry, 5), garbage);
        cell.released().for_each(drop);
        assert!([2, 5].contains(&reader.join().expect("the reader ends")));
    });
}

#[test]
fn two_readers_and_a_replaced_entry() {
    loom::model(|| {
        let old = entry(2, 1);
        let cell = Arc::new(RcuCell::new(LoomIndexState::new(old, 2)));
        let readers: Vec<_> = (0..2)
            .map(|_| {
                let cell = Arc::clone(&cell);
                loom::thread::spawn(move || read(&cell))
            })
            .collect();
        // SAFETY: only the writer frees the entry, and this is the writer.
        let list = unsafe { old.list() };
        // SAFETY: the list is alive until it is retired below.
        let new = Entry::new(b"k", unsafe { list.suffix(0, 0) });
        let mut garbage = append(new, 3, 0);
        garbage.push(RetiredRevisionList(list));
        cell.replace(LoomIndexState::new(new, 3), garbage);
        cell.released().for_each(drop);
        for reader in readers {
            assert!([2, 3].contains(&reader.join().expect("the reader ends")));
        }
        // SAFETY: only the writer frees the entry, and this is the writer.
        assert_eq!(
            unsafe { new.revisions() }.meta_at(NEWEST).map(|meta| meta.version),
            Some(2)
        );
    });
}

/// Checks that the models can fail: loom detects freeing a list that a reader may hold.
#[test]
#[should_panic]
fn freeing_too_early_is_found() {
    loom::model(|| {
        let entry = entry(2, 1);
        let cell = Arc::new(RcuCell::new(LoomIndexState::new(entry, 2)));
        let reader = {
            let cell = Arc::clone(&cell);
            loom::thread::spawn(move || read(&cell))
        };
        drop(append(entry, 3, 0));
        reader.join().expect("the reader ends");
    });
}
