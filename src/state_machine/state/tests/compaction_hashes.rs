//! Compares compaction hashes with etcd's algorithm, which scans every stored record.

use super::harness::Member;
use crate::mvcc::compactions::KvHash;
use crate::mvcc::index::{NEWEST, ResumeKey};
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::state::compaction_hash::{
    CompactionHashSource, CompactionHasher, KeyValueHashInput, KeyVersionToHash, MarkedHistory,
};
use bytes::Bytes;
use prost::Message;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use ringd_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, InternalRaftRequest, PutRequest};
use ringd_proto::interval::RangeEnd;
use ringd_proto::mvccpb::KeyValue;
use ringd_storage::pages::{KeyVersionHeader, RecordId};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;

/// MVCC records by revision: whether each is a deletion, and its bytes.
type History = BTreeMap<Revision, (bool, Bytes)>;

/// A member's store, as the hasher reads it.
struct ReadCountingHashSource<'a> {
    member: &'a Member,
    /// How many MVCC records the hasher has read.
    read: Cell<usize>,
    /// Whether the hasher has walked the index.
    walked: Cell<bool>,
}

impl ReadCountingHashSource<'_> {
    fn new(member: &Member) -> ReadCountingHashSource<'_> {
        let (read, walked) = Default::default();
        ReadCountingHashSource { member, read, walked }
    }
}

fn key_of(stored: &Bytes) -> Bytes {
    KeyValue::decode(stored.clone()).expect("a record").key
}

/// Passes every second key-value that has a value to the hasher as a checksum only, like large values in the page file.
fn stored_bytes(stored: &[u8], revision: Revision) -> KeyValueHashInput<'_> {
    let fields = KeyValueView::decode(stored).unwrap();
    if fields.value.is_empty() || revision.main % 2 == 0 {
        return KeyValueHashInput::Bytes(stored);
    }
    let head = KeyVersionHeader {
        stored_length: 0,
        id: RecordId::new(revision.main, revision.sub),
        tombstone: false,
        key: fields.key,
        create_revision: fields.create_revision,
        version: fields.version,
        lease: fields.lease,
        value_length: fields.value.len(),
        value_checksum: None,
    };
    KeyValueHashInput::of_head(&head, crc32c::crc32c(fields.value), &mut Vec::new())
}

impl CompactionHashSource for ReadCountingHashSource<'_> {
    type Error = Infallible;

    async fn read(
        &self,
        from: Revision,
        visit: &mut dyn FnMut(&KeyVersionToHash<'_>) -> bool,
    ) -> Result<(), Infallible> {
        for (revision, (tombstone, stored)) in self.member.history().range(from..) {
            self.read.set(self.read.get() + 1);
            let record = KeyVersionToHash {
                revision: *revision,
                tombstone: *tombstone,
                key: &key_of(stored),
                stored: stored_bytes(stored, *revision),
            };
            if !visit(&record) {
                break;
            }
        }
        Ok(())
    }

    fn find<const N: usize>(&self, key: &[u8], at_mains: [i64; N]) -> [Option<Revision>; N] {
        let found = self.member.state.index().pin().get_at_each(key, at_mains);
        found.map(|meta| Some(meta?.revision))
    }

    fn walk(&self, start: &[u8], at_mains: [i64; 2], visit: impl FnMut([Option<Revision>; 2])) -> Option<ResumeKey> {
        self.walked.set(true);
        (self.member.state.index().pin()).walk_revisions(start, 7, at_mains, visit)
    }

    fn key_count(&self) -> u64 {
        let pinned = self.member.state.index().pin();
        pinned.count(b"", RangeEnd::Unbounded, NEWEST).0
    }

    async fn pause(&self) {}
}

/// etcd's `scheduleCompaction`, which removes from `store` what it does not keep. Also returns whether it kept nothing.
fn compact_as_etcd(store: &mut History, previous: i64, revision: i64) -> (KvHash, bool) {
    let mut newest = BTreeMap::new();
    for (at, (tombstone, stored)) in store.range(..Revision::new(revision + 1, 0)) {
        newest.insert(key_of(stored), (*at, *tombstone));
    }
    let mut keep: Vec<Revision> = newest
        .into_values()
        .filter(|(at, tombstone)| !tombstone || at.main == revision)
        .map(|(at, _)| at)
        .collect();
    keep.sort_unstable();
    let is_kept = |at: &Revision| keep.binary_search(at).is_ok();
    let mut bytes = b"key".to_vec();
    for (at, (tombstone, stored)) in store.range(..Revision::new(revision + 1, 0)) {
        let is_removed = at.main <= previous && !keep.is_empty() && !is_kept(at);
        let is_skipped = is_removed || at.main == previous && *tombstone;
        if !is_skipped {
            let (key, length) = at.to_bytes(*tombstone);
            bytes.extend_from_slice(&key[..length]);
            bytes.extend_from_slice(stored);
        }
    }
    store.retain(|at, _| at.main > revision || is_kept(at));
    let hash = KvHash {
        hash: crc32c::crc32c(&bytes),
        compact_revision: previous,
        revision,
    };
    (hash, keep.is_empty())
}

fn change(member: &mut Member, random: &mut ChaCha8Rng, keys: u32) {
    let key: Bytes = format!("{:03}", random.random_range(0..keys)).into();
    let mut request = InternalRaftRequest::default();
    if random.random_ratio(1, 3) {
        // Occasionally delete every key.
        let range_end = if random.random_ratio(1, 4) { "\0" } else { "" }.into();
        let key = if range_end == "\0" { "\0".into() } else { key };
        request.delete_range = Some(DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        });
    } else {
        request.put = Some(PutRequest {
            key,
            value: vec![b'x'; random.random_range(0..40)].into(),
            ..Default::default()
        });
    }
    member.apply(&request).expect("a change");
}

fn compact(member: &mut Member, revision: i64) {
    let compaction = CompactionRequest {
        revision,
        physical: false,
    };
    let request = InternalRaftRequest {
        compaction: Some(compaction),
        ..Default::default()
    };
    member.apply(&request).expect("a compaction");
}

#[test]
fn compaction_hashes_match_etcd() {
    let mut compactions = 0;
    let mut emptied = 0;
    let mut walks = 0;
    for seed in 0..90 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let keys = [2, 10, 100][seed as usize % 3];
        let span_bytes = [1, 100, 1000][seed as usize / 3 % 3];
        let mut member = Member::new();
        let mut hasher = CompactionHasher::with_spans(-1, span_bytes);
        // A bump marker before all records, or between two of them.
        let marker = (seed >= 60).then(|| [Revision::new(1, 0), Revision::new(9, 999)][seed as usize % 2]);
        let mut etcd: History = marker.map(|at| (at, (false, Bytes::new()))).into_iter().collect();
        let mut copied = Revision::ZERO;
        for _ in 0..20 {
            for _ in 0..random.random_range(0..30) {
                change(&mut member, &mut random, keys);
            }
            let history = member.history();
            etcd.extend(history.range(copied..).map(|(at, record)| (*at, record.clone())));
            copied = Revision::new(member.view.revision + 1, 0);
            let previous = hasher.through();
            let newest = member.view.revision;
            if previous >= newest {
                continue;
            }
            let revision = random.random_range(previous + 1..=newest);
            compact(&mut member, revision);
            let store = ReadCountingHashSource::new(&member);
            let marked = MarkedHistory { store, marker };
            let hashed = futures::executor::block_on(hasher.hash(&marked, revision));
            let Ok((next, hash)) = hashed;
            let (expected, keeps_nothing) = compact_as_etcd(&mut etcd, previous, revision);
            assert_eq!(hash, expected, "seed {seed}, revision {revision}");
            hasher = next;
            compactions += 1;
            walks += usize::from(marked.store.walked.get());
            emptied += usize::from(keeps_nothing);
            member.compact(7);
            if random.random_ratio(1, 3) {
                member.checkpoint();
            }
            if random.random_ratio(1, 10) {
                // Simulate a restart, which loses the hasher's cached checksums.
                hasher = CompactionHasher::with_spans(revision, span_bytes);
            }
        }
    }
    assert!(compactions > 500 && emptied > 10, "{compactions}, {emptied}");
    assert!(walks > 100 && compactions - walks > 100, "{walks} of {compactions}");
}

#[test]
fn small_compaction_of_large_store_reads_few_records() {
    let mut member = Member::new();
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut put = |member: &mut Member, key: u32| {
        let put = PutRequest {
            key: format!("{key:05}").into(),
            value: vec![random.random(); 50].into(),
            ..Default::default()
        };
        member.put(put).expect("a put");
    };
    (0..3000).for_each(|key| put(&mut member, key));
    let mut hasher = CompactionHasher::with_spans(-1, 1000);
    let mut reads = Vec::new();
    for _ in 0..3 {
        let revision = member.view.revision;
        compact(&mut member, revision);
        let store = ReadCountingHashSource::new(&member);
        let Ok((next, _)) = futures::executor::block_on(hasher.hash(&store, revision));
        hasher = next;
        reads.push(store.read.get());
        member.compact(usize::MAX);
        [7, 8, 1500].into_iter().for_each(|key| put(&mut member, key));
    }
    assert!(reads[0] >= 3000 && reads[1] < 100 && reads[2] < 100, "{reads:?}");
}
