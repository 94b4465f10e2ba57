//! One test for each subtle rule of compaction, leases, alarms, restarts and hashes.

use super::harness::Member;
use super::requests::*;
use crate::mvcc::index::IndexRebuildBatch;
use crate::mvcc::revision::Revision;
use crate::state::lease::LeaseRenewalResult;
use crate::state::members::Member as ClusterMember;
use crate::state::outcome;
use crate::state::{CompactionProgress, RestoreError, StateError, StateRestorer};
use ringd_proto::etcdserverpb::{
    AlarmMember, InternalRaftRequest, PutRequest, RangeRequest, TxnRequest, request_op::Request,
};
use ringd_proto::membershippb;
use std::time::Duration;

#[test]
fn compaction_rules() {
    let mut member = Member::new();
    assert_eq!(
        member.request_compaction(0),
        Ok(()),
        "a fresh store can be compacted at 0 once"
    );
    assert_eq!(member.request_compaction(0), Err(StateError::Compacted));
    for value in ["1", "2", "3"] {
        member.put(put("a", value)).unwrap();
    }
    assert_eq!(member.request_compaction(5), Err(StateError::FutureRevision));
    assert_eq!(member.request_compaction(3), Ok(()));
    assert_eq!(member.view.revision, 4);
    assert_eq!(
        member
            .range(&RangeRequest {
                revision: 3,
                ..range("a", "")
            })
            .unwrap()
            .kvs[0]
            .value,
        "2"
    );
    assert_eq!(
        member.range(&RangeRequest {
            revision: 2,
            ..range("a", "")
        }),
        Err(StateError::Compacted)
    );
    assert_eq!(member.state.compaction_step(0), CompactionProgress::Finished(0));
    assert_eq!(member.state.compaction_step(1), CompactionProgress::More);
    assert_eq!(member.state.compaction_step(100), CompactionProgress::Finished(3));
    assert_eq!(member.state.compaction_step(100), CompactionProgress::Idle);
    assert_eq!(
        Vec::from_iter(member.state.take_changes().removed.iter()),
        [(Revision::new(2, 0), false)]
    );
}

/// The tombstone at exactly the compact revision stays until the next compaction.
#[test]
fn tombstone_at_compact_revision_survives_one_compaction() {
    let mut member = Member::new();
    member.put(put("a", "1")).unwrap();
    member.delete(delete("a", ""));
    member.put(put("b", "1")).unwrap();
    member.request_compaction(3).unwrap();
    member.compact(1);
    assert_eq!(
        Vec::from_iter(member.state.take_changes().removed.iter()),
        [(Revision::new(2, 0), false)]
    );
    member.request_compaction(4).unwrap();
    member.compact(1);
    assert_eq!(
        Vec::from_iter(member.state.take_changes().removed.iter()),
        [(Revision::new(3, 0), true)]
    );
}

/// A compaction that a crash interrupted resumes after the restart, from the page store's records.
#[test]
fn compaction_survives_a_restart() {
    let mut member = Member::new();
    for value in ["1", "2", "3", "4"] {
        member.put(put("a", value)).unwrap();
        member.put(put("b", value)).unwrap();
    }
    member.request_compaction(8).unwrap();
    assert_eq!(member.state.compaction_step(1), CompactionProgress::More);
    member.checkpoint();
    member.restart();
    assert_eq!((member.view.revision, member.view.compact_revision), (9, 8));
    assert_eq!(member.request_compaction(8), Err(StateError::Compacted));
    let needed = CompactionProgress::NeedsRecords {
        from: Revision::new(2, 0),
        through: 8,
    };
    assert_eq!(member.state.compaction_step(1), needed);
    member.compact(2);
    member.checkpoint();
    let left: Vec<_> = member.stored_revisions().map(|at| at.main).collect();
    assert_eq!(left, [7, 8, 9]);
}

/// A large compaction walks the keys. After a crash in the middle, a scan of the records finds the rest.
#[test]
fn interrupted_index_walk_is_completed_after_a_restart() {
    const KEYS: i64 = 200;
    for (steps, later_keys) in [(1, 0), (3, 0), (3, 10_000), (100, 0)] {
        let mut member = Member::new();
        let name = |key: i64| format!("{:03}", key * 7 % KEYS);
        for key in 0..2 * KEYS {
            member.put(put(name(key), "v")).unwrap();
        }
        // Deletes the first half of the keys at revision 402.
        member.delete(delete("000", "100"));
        member.put(put("last", "v")).unwrap();
        member.checkpoint();
        member.restart();
        member.request_compaction(403).unwrap();
        let progress: Vec<_> = (0..steps).map(|_| member.state.compaction_step(33)).collect();
        assert_eq!(progress[0], CompactionProgress::More, "the walk needs no records");
        assert_eq!(progress.contains(&CompactionProgress::Finished(403)), steps > 6);
        for key in 0..later_keys {
            member.put(put(format!("later{key}"), "v")).unwrap();
        }
        member.checkpoint();
        member.restart();
        member.compact(50);
        member.checkpoint();
        let left = member.stored_revisions().map(|at| at.main).filter(|main| *main <= 403);
        let kept = (KEYS..2 * KEYS).filter(|key| key * 7 % KEYS >= 100).map(|key| key + 2);
        assert_eq!(Vec::from_iter(left), Vec::from_iter(kept.chain([403])), "{steps} steps");
    }
}

/// The store's revision must not decrease when only tombstones precede the compact revision.
#[test]
fn the_revision_does_not_fall_when_everything_is_compacted() {
    let mut member = Member::new();
    member.put(put("a", "1")).unwrap();
    member.delete(delete("a", ""));
    member.put(put("b", "1")).unwrap();
    member.delete(delete("b", ""));
    member.request_compaction(5).unwrap();
    member.compact(9);
    member.checkpoint();
    member.restart();
    assert_eq!(member.view.revision, 5);
    assert_eq!(member.put(put("a", "2")).unwrap().header.unwrap().revision, 6);
}

/// The hashes that etcd 3.7.4's store gives for the same history.
#[test]
fn hash_kv_matches_etcd() {
    let mut member = Member::new();
    let hash = |member: &Member, wanted| member.hash_kv(wanted).map(|hash| (hash.hash, hash.compact_revision));
    assert_eq!(hash(&member, 0), Ok((1084519789, -1)));
    member.put(put("a", "1")).unwrap();
    member.put(put("b", "1")).unwrap();
    member.grant(7, 60).unwrap();
    member
        .put(PutRequest {
            lease: 7,
            ..put("a", "2")
        })
        .unwrap();
    member.delete(delete("b", ""));
    member.put(put("c", "1")).unwrap();
    assert_eq!(hash(&member, 0), Ok((2033139051, -1)));
    assert_eq!(hash(&member, 3), Ok((2143169314, -1)));
    assert_eq!(
        member.hash_kv(-1).map(|hash| (hash.hash, hash.revision)),
        Ok((1084519789, -1))
    );
    member.request_compaction(5).unwrap();
    member.compact(9);
    assert_eq!(hash(&member, 0), Ok((1272172995, 5)));
    assert_eq!(hash(&member, 4), Err(StateError::Compacted));
    assert_eq!(
        hash(&member, 5),
        Ok((68429750, 5)),
        "etcd's result when the compaction hash is not cached"
    );
    assert_eq!(hash(&member, 7), Err(StateError::FutureRevision));
    member.put(put("b", "2")).unwrap();
    assert_eq!(hash(&member, 0), Ok((1869584285, 5)));
    assert_eq!(hash(&member, 6), Ok((1272172995, 5)));
    member.request_compaction(7).unwrap();
    member.compact(9);
    assert_eq!(hash(&member, 0), Ok((1869584285, 7)));
    member.delete(delete("a", "d"));
    assert_eq!(hash(&member, 0), Ok((3252380523, 7)));
    member.request_compaction(8).unwrap();
    for _ in 0..2 {
        assert_eq!(hash(&member, 0), Ok((1084519789, 8)), "before the removal and after it");
        member.compact(9);
    }
    member.put(put("a", "3")).unwrap();
    assert_eq!(hash(&member, 0), Ok((3113150152, 8)));
}

#[test]
fn leases_and_keys() {
    let mut member = Member::new();
    assert_eq!(
        member.grant(1, 0),
        Ok(outcome::ApplyResponse::LeaseGrant { id: 1, ttl_s: 2 })
    );
    assert_eq!(member.grant(1, 60), Err(StateError::LeaseExists));
    assert_eq!(member.grant(0, 60), Err(StateError::LeaseNotFound));
    member.grant(2, 60).unwrap();
    assert_eq!(
        member.put(PutRequest {
            lease: 3,
            ..put("a", "")
        }),
        Err(StateError::LeaseNotFound)
    );
    for key in ["c", "a", "b"] {
        member
            .put(PutRequest {
                lease: 1,
                ..put(key, "v")
            })
            .unwrap();
    }
    member
        .put(PutRequest {
            lease: 2,
            ..put("b", "v")
        })
        .unwrap();
    member
        .put(PutRequest {
            ignore_lease: true,
            ..put("c", "w")
        })
        .unwrap();
    member.put(put("d", "")).unwrap();
    let keys = |member: &Member, id| {
        let left = member.state.lessor().time_to_live(id, true, Duration::ZERO).unwrap();
        left.keys
            .iter()
            .map(|key| String::from_utf8(key.to_vec()).unwrap())
            .collect::<Vec<_>>()
            .concat()
    };
    assert_eq!((keys(&member, 1), keys(&member, 2)), ("ac".into(), "b".into()));
    member.put(put("b", "no lease any more")).unwrap();
    assert_eq!(keys(&member, 2), "");
    let before = member.view.revision;
    let revoked = outcome::ApplyResponse::LeaseRevoke { id: 1, deleted: 2 };
    assert_eq!(member.revoke(1), Ok(revoked));
    assert_eq!(member.view.revision, before + 1, "all keys go in one revision");
    let last: Vec<_> = member
        .history()
        .into_iter()
        .rev()
        .take(2)
        .map(|(at, (tombstone, _))| (at.sub, tombstone))
        .collect();
    assert_eq!(last, [(1, true), (0, true)]);
    assert_eq!(member.revoke(1), Err(StateError::LeaseNotFound));
    member.revoke(2).unwrap();
    assert_eq!(member.view.revision, before + 1, "without keys there is no revision");
    assert_eq!(member.range(&range("a", "\0")).unwrap().count, 2);
}

#[test]
fn leases_expire_by_the_leaders_clock_and_the_log() {
    let mut member = Member::new();
    member.state.lessor_mut().promote(member.now, Duration::ZERO);
    member.grant(1, 10).unwrap();
    member
        .put(PutRequest {
            lease: 1,
            ..put("a", "")
        })
        .unwrap();
    member.checkpoint();
    member.now = Duration::from_secs(11);
    assert_eq!(member.value("a").unwrap(), "", "apply never expires anything");
    assert_eq!(member.state.lessor_mut().expired(member.now, 500), [1]);
    assert_eq!(
        member.state.lessor_mut().renew(1, member.now),
        LeaseRenewalResult::AwaitRevoke
    );
    member.restart();
    assert_eq!(
        member.state.lessor_mut().expired(member.now, 500),
        [0; 0],
        "leases do not expire before promotion"
    );
    let now = member.now;
    member.state.lessor_mut().promote(now, Duration::ZERO);
    let left = member.state.lessor().time_to_live(1, true, now).unwrap();
    assert_eq!(
        (left.remaining_s, left.keys.len()),
        (Some(10), 1),
        "after a restart it has its full time again"
    );
    member.revoke(1).unwrap();
    assert_eq!(member.value("a"), None);
}

#[test]
fn alarms() {
    let mut member = Member::new();
    let raised = |alarm| AlarmMember { member_id: 9, alarm };
    member.put(put("a", "1")).unwrap();
    assert_eq!(member.alarm(1, 9, 0), Some(vec![]), "NONE is not raised");
    assert_eq!(member.alarm(1, 9, 1), Some(vec![raised(1)]));
    assert_eq!(member.alarm(1, 9, 1), Some(vec![raised(1)]));
    assert_eq!(member.alarm(0, 0, 0), Some(vec![raised(1)]));
    assert_eq!(member.alarm(0, 0, 2), Some(vec![]));
    assert_eq!(member.alarm(7, 9, 1), None);
    assert_eq!(member.put(put("a", "2")), Err(StateError::NoSpace));
    assert_eq!(member.grant(1, 9), Err(StateError::NoSpace));
    let hidden = TxnRequest {
        failure: operations(vec![nested(txn(vec![Request::RequestPut(put("b", ""))]))]),
        ..Default::default()
    };
    assert_eq!(
        member.txn(hidden),
        Err(StateError::NoSpace),
        "a put in the other branch, nested"
    );
    assert!(
        member
            .txn(txn(vec![Request::RequestDeleteRange(delete("x", ""))]))
            .is_ok()
    );
    assert_eq!(member.delete(delete("a", "")).deleted, 1);
    assert_eq!(member.request_compaction(2), Ok(()));
    member.checkpoint();
    member.restart();
    assert_eq!(
        member.put(put("a", "2")),
        Err(StateError::NoSpace),
        "alarms outlast a restart"
    );
    assert_eq!(member.alarm(1, 9, 2), Some(vec![raised(2)]));
    assert_eq!(member.put(put("a", "2")), Err(StateError::Corrupt));
    assert_eq!(member.revoke(1), Err(StateError::Corrupt));
    assert_eq!(member.request_compaction(3), Err(StateError::Corrupt));
    assert_eq!(member.txn(txn(vec![])), Err(StateError::Corrupt));
    assert_eq!(member.alarm(2, 8, 2), Some(vec![]), "deactivation has to match");
    assert_eq!(member.alarm(2, 9, 2), Some(vec![raised(2)]));
    assert_eq!(member.alarm(2, 9, 1), Some(vec![raised(1)]));
    assert!(member.put(put("a", "2")).is_ok());
    member.checkpoint();
    member.restart();
    assert_eq!(member.alarm(0, 0, 0), Some(vec![]));
}

#[test]
fn cluster_requests_apply_and_survive_restart() {
    let mut member = Member::new();
    member.state.members_mut().add(ClusterMember {
        id: 9,
        peer_urls: vec!["http://p".into()],
        ..Default::default()
    });
    let attributes = membershippb::Attributes {
        name: "m".into(),
        client_urls: vec!["http://c".into()],
    };
    let set = membershippb::ClusterMemberAttrSetRequest {
        member_id: 9,
        member_attributes: Some(attributes),
    };
    let request = InternalRaftRequest {
        cluster_member_attr_set: Some(set.into()),
        ..Default::default()
    };
    assert_eq!(member.apply_raw(&request).result, Ok(outcome::ApplyResponse::Cluster));
    let version = |ver: &str| InternalRaftRequest {
        cluster_version_set: Some(membershippb::ClusterVersionSetRequest { ver: ver.into() }),
        ..Default::default()
    };
    assert_eq!(
        member.apply_raw(&version("3.7.0")).result,
        Ok(outcome::ApplyResponse::Cluster)
    );
    assert_eq!(
        member.apply_raw(&version("nonsense")).result,
        Err(StateError::BadVersion("nonsense".into()))
    );
    member.checkpoint();
    member.restart();
    assert_eq!(member.state.members().version(), Some("3.7.0"));
    assert_eq!(member.state.members().get(9).map(|member| &member.name[..]), Some("m"));
    let answer = member.apply_raw(&InternalRaftRequest::default()).result;
    assert_eq!(answer, Err(StateError::EmptyRequest { index: member.index }));
}

#[test]
fn restore_rejects_corrupt_stores() {
    use ringd_storage::pages::{Root, TreeId};
    let root = Root::empty(Default::default());
    let mut restore = StateRestorer::new(Default::default(), &root);
    let id = 7i64.to_be_bytes();
    for (tree, key, value) in [
        (TreeId::Leases, &id[..], &b"\x08\x08"[..]),
        (TreeId::Leases, &id[..], b"\xff"),
        (TreeId::Members, b"zz", b"{}"),
        (TreeId::Alarms, b"\xff", b""),
        (TreeId::Meta, b"finishedCompactRev", b"short"),
        (TreeId::Meta, b"clusterVersion", b"x"),
        (TreeId::Users, b"root", b""),
    ] {
        let error = restore.pair(tree, key, value);
        assert!(matches!(error, Err(RestoreError::Pair { .. })), "{tree:?} {error:?}");
    }
    assert!(restore.pair(TreeId::Leases, &id, b"\x08\x07\x10\x3c").is_ok());
    let record = crate::mvcc::record::KeyValueView {
        key: b"a",
        ..Default::default()
    };
    let batch = |revision, tombstone| {
        let mut batch = IndexRebuildBatch::default();
        batch.push(revision, &record, tombstone).unwrap();
        batch.sort();
        batch
    };
    let error = restore.records(&batch(Revision::new(i64::MAX, 0), true));
    assert_eq!(error, Err(RestoreError::Revision(Revision::new(i64::MAX, 0))));
    let error = restore.records(&batch(Revision::new(5, 0), false));
    assert!(matches!(error, Err(RestoreError::Record(_))));
}
