//! Recycling the only segment on a full disk.

use super::*;
use crate::wal::{ConfState, Snapshot};

const VALUE: usize = 3000;

fn checkpoint(index: u64, members: u64) -> Snapshot {
    let conf_state = Some(ConfState {
        voters: (0..members).map(|member| u64::MAX - member).collect(),
        ..Default::default()
    });
    Snapshot {
        index,
        term: 1,
        conf_state,
    }
}

/// A WAL without space for a second segment, which has acknowledged the entries up to `acknowledged`.
fn full(options: Options, acknowledged: u64, length: usize) -> WalWriterFixture {
    let mut fixture = WalWriterFixture::new(FaultyDisk::new(1), options);
    fixture.disk.set_capacity(Some(fixture.disk.volume().allocated()));
    for index in 1..=acknowledged {
        fixture
            .writer
            .append([entry(1, index, length)], Some(&state(1, index - 1)));
        fixture.flush();
    }
    fixture
}

fn block(fixture: &mut WalWriterFixture) {
    let is_blocked = (0..100).any(|_| {
        fixture.step().unwrap();
        fixture.writer.is_blocked()
    });
    assert!(is_blocked);
}

#[test]
fn rule_44_recycling_survives_a_crash_at_any_step() {
    for members in [3, 100] {
        let mut fixture = full(options(), 10, VALUE);
        fixture.writer.append([], Some(&state(1, 9)));
        fixture.flush();
        fixture.put(1, 11, VALUE);
        block(&mut fixture);
        assert!(!fixture.writer.recycle(&checkpoint(9, members)), "entry 10 is needed");
        assert!(fixture.writer.recycle(&checkpoint(10, members)));
        while !fixture.writer.is_idle() {
            fixture.submit();
            for seed in 0..40 {
                let mut disk = fixture.disk.clone();
                match seed % 4 {
                    0 => disk.kill(seed),
                    _ => disk.power_cut(seed),
                }
                let mut recovered = recover(&mut disk, Path::new(DIRECTORY), options(), 10, seed % 7).unwrap();
                assert_eq!((recovered.hard_state.term, recovered.hard_state.vote), (1, 1));
                let last = recovered.entries_after + recovered.entries.len() as u64;
                assert!(last == 10 || recovered.entries.last() == Some(&entry(1, 11, VALUE)));
                assert_eq!(recovered.writer.last_index(), last);
                // A WAL whose recycling was interrupted can be continued.
                recovered.writer.append([entry(2, 11, 10)], Some(&state(2, 10)));
                let writer = recovered.writer;
                let mut restarted = WalWriterFixture { disk, writer };
                restarted.flush();
                restarted.disk.power_cut(seed);
                assert_eq!(reopen(&mut restarted.disk, 10).unwrap().entries, [entry(2, 11, 10)]);
            }
            fixture.step().unwrap();
        }
        fixture.disk.power_cut(1);
        assert_eq!(reopen(&mut fixture.disk, 10).unwrap().entries, [entry(1, 11, VALUE)]);
    }
}

#[test]
fn rule_44_an_append_that_was_written_in_part_is_written_again() {
    const LARGE: usize = 400_000;
    let options = Options {
        segment_bytes: 3 << 20,
        ..options()
    };
    let mut fixture = full(options.clone(), 5, LARGE);
    let entries: Vec<Entry> = (6..=10).map(|index| entry(1, index, LARGE)).collect();
    let ticket = fixture.writer.append(entries.clone(), None);
    block(&mut fixture);
    assert!(fixture.writer.written_bytes() > 7 * LARGE as u64);
    assert!(fixture.writer.recycle(&checkpoint(5, 3)));
    assert_eq!(fixture.flush(), ticket);
    fixture.disk.power_cut(1);
    let recovered = recover(&mut fixture.disk, Path::new(DIRECTORY), options, 5, 0).unwrap();
    assert!(recovered.entries == entries);
}

#[test]
fn entries_that_a_new_leader_replaces_need_no_checkpoint() {
    let mut fixture = full(options(), 10, VALUE);
    fixture.put(1, 11, VALUE);
    fixture.writer.append([], Some(&state(2, 7)));
    let ticket = fixture.put(2, 9, VALUE);
    block(&mut fixture);
    assert!(fixture.writer.recycle(&checkpoint(8, 3)));
    assert_eq!(fixture.flush(), ticket);
    fixture.disk.power_cut(1);
    let recovered = reopen(&mut fixture.disk, 8).unwrap();
    assert_eq!(recovered.entries, [entry(2, 9, VALUE)]);
    assert_eq!(recovered.hard_state, state(2, 8));
}

#[test]
fn padded_segment_is_never_recycled() {
    let options = Options {
        pad_batches: true,
        ..options()
    };
    let mut fixture = full(options, 3, VALUE);
    fixture.put(1, 4, 20_000);
    block(&mut fixture);
    assert!(!fixture.writer.recycle(&checkpoint(3, 3)));
}

#[test]
fn rule_5_checkpoint_above_the_stored_commit_index_discards_no_entry() {
    let mut fixture = WalWriterFixture::new(FaultyDisk::new(1), options());
    fixture
        .writer
        .append((1..=5).map(|index| entry(1, index, 10)), Some(&state(1, 1)));
    fixture.writer.save_checkpoint(&checkpoint(3, 3));
    fixture.writer.append([], Some(&state(1, 4)));
    fixture.flush();
    assert_eq!(reopen(&mut fixture.disk, 3).unwrap().entries.len(), 2);
}
