//! Standby clusters and fences: their rules one by one, and random histories that are copied and followed.

use super::harness::Member;
use super::random::RequestGenerator;
use super::requests::{delete, nested, put, range, txn};
use crate::auth::AuthError;
use crate::limits::standby::STANDBY_NUMBER_MAX;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::state::StateError;
use crate::state::lease::replicated::STANDBY_UNKNOWN_LEASE_TTL_S;
use crate::state::lease::{Lessor, LessorConfig};
use crate::state::members;
use crate::state::prefix_quotas;
use crate::state::standby::{self, StandbyError, covers, normalize_prefixes};
use crate::state_table::ClusterRole;
use bytes::Bytes;
use prost::Message;
use rand::prelude::*;
use rand_chacha::ChaCha8Rng;
use ringd_proto::authpb::User;
use ringd_proto::etcdserverpb::{
    AuthRoleAddRequest, InternalRaftRequest, PutRequest, RequestHeader, TxnRequest, request_op::Request,
};
use ringd_proto::ringdpb::standby_change_request::Action;
use ringd_proto::ringdpb::{
    AccountSet, Fence, FenceList, Quota, ReplicatedChanges, ReplicatedLease, ReplicatedRecord, StandbyAppendRequest,
    StandbyChangeRequest, StandbySource,
};
use std::time::Duration;

const OTHER: u64 = 0xabc;

fn refused<T>(error: StandbyError) -> Result<T, StateError> {
    Err(error.into())
}

fn request(action: Action, prefixes: &[&'static str]) -> StandbyChangeRequest {
    StandbyChangeRequest {
        action: action.into(),
        cluster_id: OTHER,
        prefixes: prefixes.iter().map(|prefix| Bytes::from(*prefix)).collect(),
        ..Default::default()
    }
}

fn record(key: &'static str, main: i64, create_revision: i64, version: i64) -> ReplicatedRecord {
    ReplicatedRecord {
        key: key.into(),
        main,
        create_revision,
        version,
        ..Default::default()
    }
}

fn changes(records: Vec<ReplicatedRecord>) -> ReplicatedChanges {
    ReplicatedChanges {
        revision: records.last().map_or(0, |record| record.main),
        records,
        ..Default::default()
    }
}

fn completion() -> ReplicatedChanges {
    ReplicatedChanges {
        completes_copy: true,
        ..Default::default()
    }
}

fn leased(key: &'static str, lease: i64) -> PutRequest {
    PutRequest { lease, ..put(key, "") }
}

impl Member {
    fn standby_of(prefixes: &[&'static str]) -> Member {
        let mut member = Member::new();
        member.change(request(Action::Follow, prefixes)).unwrap();
        member.append(&completion()).unwrap();
        member
    }

    fn source(&self) -> StandbySource {
        self.state.standby().state().source.clone().expect("a standby")
    }

    fn try_entry(&mut self, entry: InternalRaftRequest) -> Result<(), StateError> {
        self.apply_raw(&entry).result.map(drop)
    }

    fn change(&mut self, request: StandbyChangeRequest) -> Result<(), StateError> {
        let epoch = self.state.standby().state().epoch;
        self.try_entry(standby::change_entry(
            Some(StandbyChangeRequest { epoch, ..request }),
            Vec::new(),
        ))
    }

    fn next_batch(&self, changes: &[u8], is_partial: bool) -> StandbyAppendRequest {
        StandbyAppendRequest {
            epoch: self.state.standby().state().epoch,
            sequence: self.source().sequence + 1,
            changes: Bytes::copy_from_slice(changes),
            is_partial,
            ..Default::default()
        }
    }

    fn append(&mut self, changes: &ReplicatedChanges) -> Result<(), StateError> {
        self.try_entry(standby::append_entry(self.next_batch(&changes.encode_to_vec(), false)))
    }

    fn try_delete(&mut self, key: &'static str, end: &'static str) -> Result<(), StateError> {
        self.try_entry(InternalRaftRequest {
            delete_range: Some(delete(key, end)),
            ..Default::default()
        })
    }

    fn checkpoint_and_restart(&mut self) {
        self.checkpoint();
        self.restart();
    }
}

#[test]
fn rule_49_standby_and_fenced_cluster_refuse_every_write_also_after_a_restart() {
    let mut fenced = Member::new();
    fenced.grant(1, 10).unwrap();
    fenced.put(leased("a", 1)).unwrap();
    fenced.change(request(Action::Fence, &[])).unwrap();
    let mut standby = Member::standby_of(&[]);
    let first = ReplicatedRecord {
        lease: 1,
        ..record("a", 2, 2, 1)
    };
    standby.append(&changes(vec![first])).unwrap();
    for (mut member, error) in [(fenced, StandbyError::Fenced), (standby, StandbyError::Standby)] {
        member.checkpoint_and_restart();
        let in_failure_branch = TxnRequest {
            failure: txn(vec![nested(txn(vec![Request::RequestPut(put("b", ""))]))]).success,
            ..Default::default()
        };
        let add_role = InternalRaftRequest {
            auth_role_add: Some(AuthRoleAddRequest { name: "role".into() }),
            ..Default::default()
        };
        let results = [
            member.put(put("b", "")).map(drop),
            member.try_delete("a", ""),
            member.txn(in_failure_branch).map(drop),
            member.request_compaction(2),
            member.grant(2, 10).map(drop),
            member.revoke(1).map(drop),
            member.try_entry(add_role),
        ];
        assert_eq!(results.to_vec(), vec![refused(error); 7]);
        let read = nested(txn(vec![Request::RequestRange(range("a", ""))]));
        assert_eq!(member.txn(txn(vec![read])).unwrap().header.unwrap().revision, 2);
        member.state.lessor_mut().promote(Duration::ZERO, Duration::ZERO);
        assert_eq!(member.state.expired_leases(Duration::from_secs(100), 10), [0; 0]);

        member.now = Duration::from_secs(200);
        let promote = StandbyChangeRequest {
            bump: 100,
            ..request(Action::Promote, &[])
        };
        member.change(promote).unwrap();
        assert_eq!(member.state.expired_leases(Duration::from_secs(205), 10), [0; 0]);
        assert_eq!(member.state.expired_leases(Duration::from_secs(261), 10), [1]);
        member.compact(10);
        member.checkpoint_and_restart();
        assert_eq!(
            (member.view.compact_revision, member.view.role),
            (102, ClusterRole::Open)
        );
        assert_eq!(member.put(put("b", "")).unwrap().header.unwrap().revision, 103);
        assert_eq!(*member.state.standby().state(), Default::default());
    }
}

#[test]
fn rule_49_fence_of_a_prefix_covers_its_keys_and_their_leases_only() {
    let mut member = Member::new();
    for (key, lease) in [("b/1", 1), ("c", 1), ("d", 2)] {
        let _ = member.grant(lease, 10);
        member.put(leased(key, lease)).unwrap();
    }
    let fence = request(Action::Fence, &["b/"]);
    assert_eq!(member.change(fence.clone()), refused(StandbyError::SharedLease(1)));
    member.put(put("c", "")).unwrap();
    member.change(fence).unwrap();
    let results = [
        member.put(put("b/", "")).map(drop),
        member.put(leased("c", 1)).map(drop),
        member.try_delete("a", "b/0"),
        member.try_delete("b/9", "c"),
        member.try_delete("a", "\0"),
        member.revoke(1).map(drop),
    ];
    assert_eq!(results.to_vec(), vec![refused(StandbyError::Fenced); 6]);
    member.state.lessor_mut().promote(Duration::ZERO, Duration::ZERO);
    assert_eq!(member.state.expired_leases(Duration::from_secs(100), 10), [2]);
    member.put(put("b0", "")).unwrap();
    member.try_delete("a", "b/").unwrap();
    member.revoke(2).unwrap();
    member.request_compaction(3).unwrap();

    let other = |prefixes| StandbyChangeRequest {
        cluster_id: 1,
        ..request(Action::Fence, prefixes)
    };
    for prefixes in [&["b"], &["b/1"]] {
        assert_eq!(
            member.change(other(prefixes)),
            refused(StandbyError::OtherDestination(OTHER))
        );
    }
    member.change(other(&["c"])).unwrap();
    member.change(request(Action::Unfence, &[])).unwrap();
    member.put(put("b/", "")).unwrap();
    assert_eq!(member.put(put("c", "")), refused(StandbyError::Fenced));
}

#[test]
fn only_a_standby_whose_members_all_can_copies_fences_and_only_those_of_prefixes() {
    let copy = |prefixes: &[&'static str]| {
        let fences = vec![Fence {
            prefixes: request(Action::Fence, prefixes).prefixes,
            ..Default::default()
        }];
        StandbyChangeRequest {
            copied_fences: Some(FenceList { fences }),
            ..Default::default()
        }
    };
    assert_eq!(Member::new().change(copy(&["a"])), refused(StandbyError::NotStandby));
    let mut member = Member::standby_of(&[]);
    let epoch = member.state.standby().state().epoch;
    member.change(copy(&["a"])).unwrap();
    let copied = member.state.standby().state().clone();
    assert_eq!(
        (copied.epoch, copied.fences_copied_at),
        (epoch, member.state.applied_index())
    );
    member.checkpoint_and_restart();
    assert!(member.change(copy(&[])).is_err() && member.change(copy(&[""])).is_err());
    member.state.members_mut().add(members::Member {
        id: 7,
        ..Default::default()
    });
    assert_eq!(member.change(copy(&["b"])), refused(StandbyError::CannotCopyFences(7)));
    assert_eq!(*member.state.standby().state(), copied);
}

#[test]
fn rule_49_time_left_of_a_frozen_lease_is_not_checkpointed() {
    let mut member = Member::new();
    let interval = Duration::from_secs(300);
    *member.state.lessor_mut() = Lessor::new(LessorConfig {
        checkpoint_interval: Some(interval),
        ..Default::default()
    });
    member.state.lessor_mut().promote(Duration::ZERO, Duration::ZERO);
    for (key, lease) in [("moved", 1), ("stays", 2)] {
        member.grant(lease, 1000).unwrap();
        member.put(leased(key, lease)).unwrap();
    }
    member.change(request(Action::Fence, &["moved"])).unwrap();
    let mut due = member.state.due_lease_checkpoints(interval, 10);
    due.sort_unstable();
    assert_eq!(due, [(1, 0), (2, 700)]);
}

#[test]
fn rule_50_batches_apply_once_in_order_and_only_in_their_epoch() {
    let mut member = Member::standby_of(&[]);
    let batch = member.next_batch(&changes(vec![record("a", 5, 5, 1)]).encode_to_vec(), false);
    let second = StandbyAppendRequest {
        sequence: batch.sequence + 1,
        changes: changes(vec![record("a", 6, 5, 2)]).encode_to_vec().into(),
        ..batch
    };
    let send =
        |member: &mut Member, batch: &StandbyAppendRequest| member.try_entry(standby::append_entry(batch.clone()));
    assert_eq!(send(&mut member, &second), refused(StandbyError::Order));
    assert_eq!([send(&mut member, &batch), send(&mut member, &batch)], [Ok(()), Ok(())]);
    member.change(request(Action::Follow, &[])).unwrap();
    assert_eq!(send(&mut member, &second), refused(StandbyError::Epoch));
    assert_eq!((member.view.revision, member.history().len()), (5, 1));
}

#[test]
fn rule_50_changes_that_do_not_continue_the_store_have_no_effect() {
    let mut member = Member::standby_of(&["a", "b"]);
    member.budget = 1;
    member.append(&changes(vec![record("a", 5, 5, 1)])).unwrap();
    let good = record("a", 6, 5, 2);
    let bad_records = [
        record("a", 7, 5, 2),
        record("a", 7, 7, 1),
        record("b", 7, 3, 2),
        record("b", 7, 0, 0),
        record("c", 7, 7, 1),
        record("b", 6, 6, 1),
        record("b", STANDBY_NUMBER_MAX + 1, STANDBY_NUMBER_MAX + 1, 1),
    ];
    let mut bad = Vec::from_iter(bad_records.map(|record| changes(vec![good.clone(), record])));
    let spoilers: [fn(&mut ReplicatedChanges); 6] = [
        |changes| changes.revision = 5,
        |changes| changes.compact_revision = 7,
        |changes| changes.bump_marker = 6,
        |changes| changes.records[0].main = 5,
        |changes| changes.leases.push(ReplicatedLease { id: 0, ttl: 5 }),
        |changes| {
            changes.accounts.push(AccountSet {
                enabled: true,
                ..Default::default()
            })
        },
    ];
    for spoil in spoilers {
        bad.push(changes(vec![good.clone()]));
        spoil(bad.last_mut().unwrap());
    }
    let before = member.source();
    for changes in bad {
        let result = member.append(&changes);
        assert!(
            matches!(result, Err(StateError::Standby(StandbyError::Invalid(_)))),
            "{changes:?}"
        );
        assert_eq!((member.source(), member.history().len()), (before.clone(), 1));
    }
    member.append(&changes(vec![good])).unwrap();
}

#[test]
fn rule_51_role_changes_need_the_epoch_the_right_state_and_all_members() {
    let mut member = Member::new();
    member.put(put("a", "")).unwrap();
    assert_eq!(
        member.change(request(Action::Follow, &[])),
        refused(StandbyError::NotEmpty)
    );
    member.change(request(Action::Fence, &[])).unwrap();
    let late = standby::change_entry(Some(request(Action::Unfence, &[])), Vec::new());
    assert_eq!(member.try_entry(late), refused(StandbyError::Epoch));
    let unknown_source = StandbyChangeRequest {
        cluster_id: 1,
        ..request(Action::Follow, &[])
    };
    assert_eq!(member.change(unknown_source.clone()), refused(StandbyError::NotEmpty));
    member.change(request(Action::Follow, &[])).unwrap();
    assert_eq!(member.view.role, ClusterRole::Standby, "a reversal needs no copy");
    assert_eq!(member.change(unknown_source), refused(StandbyError::OtherSource(OTHER)));
    assert_eq!(
        member.change(request(Action::Fence, &[])),
        refused(StandbyError::Standby)
    );
    member.append(&changes(vec![record("a", 3, 2, 2)])).unwrap();
    let open = |revision, digest| StandbyChangeRequest {
        revision,
        digest,
        ..request(Action::Open, &[])
    };
    let digest = member.source().digest;
    assert_eq!(member.change(open(4, digest)), refused(StandbyError::Differs));
    assert_eq!(member.change(open(3, 0)), refused(StandbyError::Differs));
    let bumped = StandbyChangeRequest {
        bump: 1,
        ..open(3, digest)
    };
    assert!(member.change(bumped).is_err());
    member.change(open(3, digest)).unwrap();
    assert_eq!(member.put(put("a", "")).unwrap().header.unwrap().revision, 4);

    member.state.members_mut().add(members::Member {
        id: 7,
        ..Default::default()
    });
    assert_eq!(
        member.change(request(Action::Fence, &[])),
        refused(StandbyError::Unconfirmed(7))
    );
}

#[test]
fn incomplete_copy_cannot_be_opened_or_promoted() {
    let mut member = Member::new();
    member.change(request(Action::Follow, &[])).unwrap();
    member.append(&changes(vec![record("a", 9, 4, 3)])).unwrap();
    for action in [Action::Open, Action::Promote] {
        let change = StandbyChangeRequest {
            bump: 1,
            ..request(action, &[])
        };
        assert_eq!(member.change(change), refused(StandbyError::Copying));
    }
    let read = nested(txn(vec![Request::RequestRange(range("a", ""))]));
    assert_eq!(member.txn(txn(vec![read])), refused(StandbyError::Copying));
}

#[test]
fn lease_that_a_record_names_exists_until_it_ends_without_keys() {
    let mut member = Member::standby_of(&[]);
    let ttl = |member: &Member| {
        Some(
            member
                .state
                .lessor()
                .time_to_live(7, false, Duration::ZERO)?
                .granted_ttl_s,
        )
    };
    let lease = |ttl| ReplicatedChanges {
        leases: vec![ReplicatedLease { id: 7, ttl }],
        ..Default::default()
    };
    let first = ReplicatedRecord {
        lease: 7,
        ..record("a", 2, 2, 1)
    };
    let steps = [
        (changes(vec![first]), Some(STANDBY_UNKNOWN_LEASE_TTL_S)),
        (lease(500), Some(500)),
        (lease(0), Some(500)),
        (changes(vec![record("a", 3, 0, 0)]), Some(500)),
        (lease(0), None),
    ];
    for (changes, expected) in steps {
        member.append(&changes).unwrap();
        member.checkpoint_and_restart();
        assert_eq!(ttl(&member), expected);
    }
}

#[test]
fn copied_users_guard_the_next_batch_and_keep_the_sources_auth_revision() {
    let mut member = Member::standby_of(&[]);
    let accounts = |revision, password: &'static str| {
        let root = User {
            name: "root".into(),
            password: password.into(),
            roles: vec!["root".into()],
            changed_revision: 3,
            options: None,
        };
        let set = AccountSet {
            enabled: true,
            revision,
            users: vec![root],
            roles: Vec::new(),
        };
        let changes = ReplicatedChanges {
            accounts: vec![set],
            ..Default::default()
        };
        changes.encode_to_vec()
    };
    let send = |member: &mut Member, username: &str, changes: Vec<u8>| {
        let mut entry = standby::append_entry(member.next_batch(&changes, false));
        entry.header = Some(RequestHeader {
            username: username.into(),
            ..Default::default()
        });
        member.try_entry(entry)?;
        member.checkpoint_and_restart();
        let set = member.state.accounts().export();
        Ok::<_, StateError>((set.revision, set.users[0].changed_revision))
    };
    assert_eq!(send(&mut member, "", accounts(9, "a")), Ok((9, 3)));
    assert_eq!(
        send(&mut member, "", accounts(10, "b")),
        Err(AuthError::UserEmpty.into())
    );
    assert_eq!(send(&mut member, "root", accounts(9, "a")), Ok((9, 3)));
    assert_eq!(
        send(&mut member, "root", accounts(9, "b")),
        Ok((10, 10)),
        "older JWTs end"
    );
}

#[test]
fn prefixes_are_sorted_merged_and_bounded() {
    let normalized = |prefixes: &[&'static str]| normalize_prefixes(&request(Action::Follow, prefixes).prefixes);
    assert_eq!(normalized(&["b", "a/x", "a/", "b"]).unwrap(), ["a/", "b"]);
    assert!(normalized(&[""]).is_err() && normalized(&["a"; 65]).is_err());
}

/// The source's records under `prefixes` after a revision, and its revision and compact revision.
fn changes_after(source: &Member, revision: i64, prefixes: &[Bytes]) -> ReplicatedChanges {
    let history = source.history();
    let records = history
        .range(Revision::new(revision + 1, 0)..)
        .map(|(at, (_, stored))| {
            let fields = KeyValueView::decode(stored).unwrap();
            ReplicatedRecord {
                key: stored.slice_ref(fields.key),
                main: at.main,
                sub: at.sub,
                create_revision: fields.create_revision,
                version: fields.version,
                lease: fields.lease,
                value: stored.slice_ref(fields.value),
            }
        });
    ReplicatedChanges {
        records: records.filter(|record| covers(prefixes, &record.key)).collect(),
        revision: source.view.revision,
        compact_revision: source.view.compact_revision.max(0),
        ..Default::default()
    }
}

/// Appends changes in parts of random lengths, with restarts in between, and checks that no part shows early.
fn append_in_parts(standby: &mut Member, changes: &ReplicatedChanges, random: &mut ChaCha8Rng) {
    let encoded = changes.encode_to_vec();
    let before = standby.view.revision;
    let mut rest = &encoded[..];
    while !rest.is_empty() {
        assert_eq!(standby.view.revision, before);
        let part = rest
            .split_off(..random.random_range(1..=2 * rest.len()).min(rest.len()))
            .unwrap();
        let batch = standby.next_batch(part, !rest.is_empty());
        standby.try_entry(standby::append_entry(batch)).unwrap();
        if random.random_ratio(1, 4) {
            standby.checkpoint_and_restart();
        }
    }
}

#[test]
fn rule_50_standby_has_the_history_and_the_hashes_of_a_random_source() {
    let mut adopted = 0;
    for seed in 0..60 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut requests = RequestGenerator::new(seed);
        let mut source = Member::new();
        let mut standby = Member::new();
        standby.budget = [1, 3, usize::MAX][seed as usize % 3];
        let follow = request(Action::Follow, if seed % 4 == 0 { &["a", "d"] } else { &[] });
        standby.change(follow.clone()).unwrap();
        for round in 0..8 {
            for _ in 0..if round == 0 { 80 } else { 12 } {
                (requests.revision, requests.compact_revision) = (source.view.revision, source.view.compact_revision);
                source.apply_raw(&requests.request());
            }
            if round == 0 {
                source.compact(usize::MAX);
                source.checkpoint_and_restart();
            }
            let mut changes = changes_after(&source, standby.view.revision, &follow.prefixes);
            changes.completes_copy = round == 0;
            let is_old = |record: &&ReplicatedRecord| round == 0 && record.main <= changes.compact_revision;
            adopted += changes
                .records
                .iter()
                .filter(is_old)
                .filter(|record| record.version != 1)
                .count();
            append_in_parts(&mut standby, &changes, &mut random);
            standby.compact(2);
            for revision in source.view.compact_revision.max(1)..=source.view.revision {
                let mut all = range("\0", "\0");
                all.revision = revision;
                let mut expected = source.range(&all).unwrap().kvs;
                expected.retain(|pair| covers(&follow.prefixes, &pair.key));
                assert_eq!(standby.range(&all).unwrap().kvs, expected, "seed {seed}");
                if follow.prefixes.is_empty() {
                    assert_eq!(standby.hash_kv(revision), source.hash_kv(revision), "seed {seed}");
                }
            }
            for id in 1..5 {
                let expected = source
                    .state
                    .lessor()
                    .keys(id)
                    .filter(|key| covers(&follow.prefixes, key));
                assert!(standby.state.lessor().keys(id).eq(expected), "seed {seed}");
            }
        }
    }
    assert!(adopted > 50, "only {adopted} keys began in the middle of their history");
}

#[test]
fn opening_resets_the_allowances_over_quotas_only_if_all_members_do() {
    for (resetters, is_reset) in [(vec![], false), (vec![1], false), (vec![1, 2], true)] {
        let mut member = Member::standby_of(&[]);
        let quota = Quota {
            prefix: "a".into(),
            max_bytes: 1,
            max_keys: 0,
        };
        member.try_entry(prefix_quotas::entry(Some(quota), Vec::new())).unwrap();
        member.append(&changes(vec![record("ab", 2, 2, 1)])).unwrap();
        for id in 1..=2 {
            member.state.members_mut().add(members::Member {
                id,
                ..Default::default()
            });
        }
        let promotion = StandbyChangeRequest {
            epoch: member.state.standby().state().epoch,
            bump: 1,
            ..request(Action::Promote, &[])
        };
        let entry = standby::resetting_change_entry(promotion, vec![1, 2], resetters);
        member.try_entry(entry).unwrap();
        member.checkpoint_and_restart();
        assert_eq!(member.state.quotas().ended_at() > 0, is_reset);
        assert_eq!(member.put(put("ab", "grown")).is_ok(), is_reset);
    }
}
