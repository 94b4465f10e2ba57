//! Delta entries: their bases at apply, and members that cannot read them.

use super::*;
use crate::core::FatalError;
use bytes::Bytes;
use ringd_config::value_deltas::ValueDeltas;
use ringd_disk::medium::SeededRng;
use ringd_proto::delta::{has_delta_entry, is_delta_entry};
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::delta::fixtures::{encode, letters, update};
use ringd_state_machine::state::features::ClusterFeature;

const LENGTH: usize = 8000;

/// The proposal that updates `key` from `base` at `revision`, and the new value.
fn delta_proposal(token: u64, key: &str, revision: i64, base: &[u8]) -> (Request, Vec<u8>) {
    let value = [&base[..100], format!("{token:08}").as_bytes(), &base[108..]].concat();
    let mut request = update(key, revision, &value);
    request.header.as_mut().unwrap().id = token;
    let payload = Bytes::from(request.encode_to_vec());
    let request = Request::Propose {
        token,
        id: token,
        delta: Some(encode(&payload, Some(base)).unwrap()),
        payload,
        cost: ringd_flow::WriteCost::storing(1),
        deadline: None,
        flow: None,
        based_on: None,
    };
    (request, value)
}

/// The value of the newest record in a member's event window.
fn newest_value(harness: &LogCoreHarness) -> Vec<u8> {
    let window = harness.core.state().window().view();
    window.get(window.last()).unwrap().fields().value.to_vec()
}

fn alone() -> BootOptions {
    let mut boot = boot();
    boot.options.value_deltas = ValueDeltas::Always;
    boot.pages.resident_bytes = 0;
    boot
}

/// A single member with `keys` keys that are only on disk, from revision 2 on.
fn with_stored_keys(keys: u64) -> LogCoreHarness {
    let mut harness = LogCoreHarness::new(alone());
    for key in 0..keys {
        harness.put(&format!("key{key}"), &letters(key, LENGTH));
    }
    harness.core.request_checkpoint();
    harness.settle();
    harness.restart(alone())
}

impl Cluster {
    /// Three members that use delta entries. Member 1 leads, and `key` has the returned value at revision 2.
    fn with_deltas() -> (Cluster, Vec<u8>) {
        let mut cluster = Cluster::new(&[1, 2, 3]);
        assert_eq!(cluster.elect(), 1);
        (1..=3).for_each(|id| cluster.advertise(id, ValueDeltas::Auto));
        let uses = |harness: &LogCoreHarness| harness.core.uses(ClusterFeature::Deltas);
        cluster.wait("the feature is on", |cluster| cluster.up.values().all(uses));
        let value = letters(0, LENGTH);
        cluster.request(1, |token| proposal(token, &update("key", 0, &value), 1));
        cluster.settle();
        (cluster, value)
    }

    fn advertise(&mut self, id: u64, mode: ValueDeltas) {
        for (_, harness) in self.up.iter_mut().filter(|(own, _)| **own != id) {
            let features = FeatureSet::supported(mode);
            (harness.core).handle_peer(TransportEvent::Supports { id, features }, harness.now);
        }
    }

    /// Sends member `id` an update of `key`, and returns the new value.
    fn begin_update(&mut self, id: u64, revision: i64, base: &[u8]) -> Vec<u8> {
        let (request, value) = delta_proposal(self.next_token + 1, "key", revision, base);
        self.request(id, |_| request);
        value
    }

    fn await_revision(&mut self, id: u64, revision: i64) {
        self.wait("the update is applied", |cluster| {
            cluster.up[&id].core.state().readable().revision == revision
        });
    }
}

#[test]
fn forwarded_update_is_a_delta_entry_on_every_member_and_counts_at_its_full_size() {
    let (mut cluster, base) = Cluster::with_deltas();
    let before = cluster.up[&3].core.memory().entries;
    let value = cluster.begin_update(2, 2, &base);
    cluster.settle();
    for harness in cluster.up.values_mut() {
        assert_eq!(newest_value(harness), value);
        let last = harness.core.last_index();
        assert!(harness.core.node().entry(last).unwrap().data.len() < 200);
    }
    assert!(cluster.up[&3].core.memory().entries > before + LENGTH);
}

#[test]
fn rule_45_update_whose_base_is_superseded_and_compacted_fails_its_compare() {
    let mut harness = with_stored_keys(1);
    let newer = harness.put("key0", b"newer");
    harness.apply(compaction_entry(newer, true));
    (harness.core).handle(0, delta_proposal(100, "key0", 2, &letters(0, LENGTH)).0, harness.now);
    let replies = harness.settle();
    let [Reply::Applied { outcome, .. }, ..] = &replies[..] else {
        panic!("{replies:?}");
    };
    assert!(matches!(&outcome.result, Ok(ApplyResponse::Txn(txn)) if !txn.succeeded));
    assert_eq!(harness.core.cx.counters.delta_entries, 1);
    assert_eq!(harness.restart(alone()).revision_of("key0"), Some(newer));
}

#[test]
fn bases_on_disk_are_read_together_and_again_in_a_replay_after_their_compaction() {
    let mut harness = with_stored_keys(40);
    let mut value = Vec::new();
    for key in 0..40 {
        let request;
        (request, value) = delta_proposal(100 + key, &format!("key{key}"), 2 + key as i64, &letters(key, LENGTH));
        harness.core.handle(0, request, harness.now);
    }
    let mut read_rounds = 0;
    while harness.core.cx.counters.delta_entries < 40 {
        harness.core.iterate(&mut harness.disk, harness.now).unwrap();
        read_rounds += u32::from(harness.core.storage.loader().is_reading());
        harness.complete_io();
    }
    assert!((1..10).contains(&read_rounds), "{read_rounds}");
    harness.apply(compaction_entry(81, true));
    let harness = harness.restart(boot());
    assert_eq!(harness.core.cx.counters.delta_entries, 40);
    assert_eq!(
        (harness.revision_of("key39"), newest_value(&harness)),
        (Some(81), value)
    );
}

#[test]
fn rule_45_member_with_another_base_stops_before_the_write() {
    let mut harness = with_stored_keys(1);
    (harness.core).handle(0, delta_proposal(100, "key0", 2, &letters(1, LENGTH)).0, harness.now);
    let error: FatalError = (0..100)
        .find_map(|_| {
            harness.complete_io();
            harness.core.iterate(&mut harness.disk, harness.now).err()
        })
        .unwrap();
    assert!(error.to_string().contains("differs from that of the member"), "{error}");
    assert_eq!(harness.core.state().readable().revision, 2);
}

#[test]
fn rule_46_uncommitted_delta_entry_commits_with_a_member_that_cannot_read_it() {
    let (mut cluster, base) = Cluster::with_deltas();
    cluster.stop(2);
    cluster.stop(3);
    let value = cluster.begin_update(1, 2, &base);
    cluster.begin_update(1, 2, &base);
    cluster.settle();
    let leader = &mut cluster.up.get_mut(&1).unwrap().core;
    let last = leader.last_index();
    assert!(is_delta_entry(leader.node().entry(last).unwrap()));
    cluster.advertise(3, ValueDeltas::Never);
    cluster.start(3);
    cluster.await_revision(3, 3);
    assert_eq!(newest_value(&cluster.up[&3]), value);
    assert_eq!(cluster.up[&3].core.cx.counters.delta_entries, 0);
    assert_eq!(cluster.up[&1].core.cx.counters.delta_entries, 2);
}

#[test]
fn rule_46_lagging_member_without_support_gets_expanded_entries_until_their_base_is_compacted() {
    for is_compacted in [false, true] {
        let (mut cluster, base) = Cluster::with_deltas();
        cluster.stop(3);
        let first = cluster.begin_update(1, 2, &base);
        let second = cluster.begin_update(1, 3, &first);
        cluster.settle();
        if is_compacted {
            let leader = cluster.up.get_mut(&1).unwrap();
            leader.core.propose_internal(compaction_entry(4, true), leader.now);
            cluster.tick();
        }
        cluster.advertise(3, ValueDeltas::Never);
        cluster.start(3);
        if is_compacted {
            cluster.wait("a snapshot is sent", |cluster| !cluster.snapshots.is_empty());
            assert_eq!(cluster.snapshots[0].1.fields().revision, 4);
        } else {
            cluster.await_revision(3, 4);
            assert_eq!(newest_value(&cluster.up[&3]), second);
            assert!(cluster.snapshots.is_empty());
        }
        assert_eq!(cluster.up[&3].core.cx.counters.delta_entries, 0);
    }
}

#[test]
fn lost_delta_proposal_is_repeated_in_full() {
    let (mut cluster, base) = Cluster::with_deltas();
    let value = cluster.begin_update(2, 2, &base);
    let follower = cluster.up.get_mut(&2).unwrap();
    follower.settle();
    let is_delta = |command| matches!(command, TransportCommand::Messages(sent) if sent.iter().any(has_delta_entry));
    assert!(follower.core.take_to_peers().any(is_delta));
    cluster.await_revision(1, 3);
    assert_eq!(newest_value(&cluster.up[&1]), value);
    assert_eq!(cluster.up[&1].core.cx.counters.delta_entries, 0);
}

#[test]
fn delta_that_was_made_before_the_feature_went_off_is_not_proposed() {
    let (mut cluster, base) = Cluster::with_deltas();
    let value = cluster.begin_update(1, 2, &base);
    cluster.advertise(3, ValueDeltas::Never);
    cluster.await_revision(2, 3);
    assert_eq!(newest_value(&cluster.up[&2]), value);
    assert_eq!(cluster.up[&2].core.cx.counters.delta_entries, 0);
}

/// The next of a random series of guarded puts. Some have a lease, and some fail, or write nothing.
fn random_update(random: &mut SeededRng, key: &str, revision: i64, value: &[u8]) -> InternalRaftRequest {
    let mut request = update(key, revision - i64::from(revision > 0 && random.below(8) == 0), value);
    let success = &mut request.txn.as_mut().unwrap().success[0];
    if let Some(request_op::Request::RequestPut(put)) = &mut success.request {
        // Only lease 7 exists.
        put.lease = [0, 0, 7, 8][random.below(4) as usize];
        put.prev_kv = random.coin();
    }
    request
}

#[test]
fn values_that_expand_into_the_window_give_the_same_events_as_plain_entries() {
    let [plain, expanded] = [false, true].map(|uses_deltas| {
        let mut boot = alone();
        boot.options.memory.window = 64 << 20;
        let mut harness = LogCoreHarness::new(boot);
        let mut random = SeededRng::new(1);
        harness.apply(grant_entry(7, 600));
        let mut values = BTreeMap::new();
        for token in 100..700 {
            let key = format!("key{}", random.below(20));
            let revision = harness.revision_of(&key).unwrap_or(0);
            let base = values.get(&revision).map(Vec::as_slice);
            let value = [letters(token, 50), letters(0, 500).repeat(4 + random.below(8) as usize)].concat();
            let mut request = proposal(token, &random_update(&mut random, &key, revision, &value), 1);
            if let Request::Propose { payload, delta, .. } = &mut request {
                *delta = encode(payload, base).filter(|_| uses_deltas);
            }
            harness.core.handle(0, request, harness.now);
            harness.settle();
            values.entry(harness.core.state().readable().revision).or_insert(value);
        }
        assert_eq!(harness.core.cx.counters.delta_entries, 600 * u64::from(uses_deltas));
        let window = harness.core.state().window().view();
        Vec::from_iter(window.scan(Revision::ZERO).map(|record| record.event().to_vec()))
    });
    assert!((300..500).contains(&plain.len()), "{}", plain.len());
    assert!(plain == expanded);
}
