//! The log of changes that a continuous backup polls.

use super::harness::Member;
use super::requests::put;
use crate::limits::METADATA_LOG_BYTES;
use ringd_proto::etcdserverpb::{AuthRoleAddRequest, AuthStatusRequest, InternalRaftRequest, PutRequest};
use ringd_proto::ringdpb::{MetadataChangesResponse, Witness};
use std::time::Duration;

fn witness(member: &mut Member, request_id: u64) -> Witness {
    member.apply_raw(&InternalRaftRequest {
        id: request_id,
        auth_status: Some(AuthStatusRequest {}),
        ..Default::default()
    });
    let index = member.state.applied_index();
    Witness { index, request_id }
}

fn changes(member: &Member, after: Witness) -> MetadataChangesResponse {
    member.state.metadata_changes(Some(after), false, Duration::ZERO)
}

fn continuity(member: &Member, after: Witness) -> (bool, bool) {
    let response = changes(member, after);
    (response.has_witness, response.is_continued)
}

#[test]
fn changes_between_two_witnesses_have_their_revisions() {
    let mut member = Member::new();
    member.grant(1, 100).unwrap();
    let first = witness(&mut member, 7);
    member.grant(2, 200).unwrap();
    member
        .put(PutRequest {
            lease: 2,
            ..put("a", "")
        })
        .unwrap();
    member.apply_raw(&InternalRaftRequest {
        auth_role_add: Some(AuthRoleAddRequest { name: "reader".into() }),
        ..Default::default()
    });
    member.revoke(2).unwrap();
    let second = witness(&mut member, 8);
    member.grant(3, 300).unwrap();

    let response = changes(&member, first);
    let summary = Vec::from_iter(response.changes.iter().map(|change| {
        let lease = change.leases.first().map(|lease| (lease.id, lease.ttl));
        (change.revision, lease, change.rows.first().map(|row| &row.key[..]))
    }));
    let expected = [
        (1, Some((2, 200)), None),
        (2, None, Some(&b"reader"[..])),
        (3, Some((2, 0)), None),
    ];
    assert_eq!((summary, response.witness), (expected.to_vec(), Some(second)));
    assert_eq!(changes(&member, second).changes, []);
    let export = member.state.metadata_changes(Some(second), true, Duration::ZERO);
    assert_eq!((export.changes.len(), export.state.unwrap().leases.len()), (1, 2));
    let foreign = Witness {
        request_id: 9,
        ..second
    };
    assert_eq!(changes(&member, foreign), MetadataChangesResponse::default());
}

#[test]
fn restart_keeps_the_last_witness_and_admits_what_it_may_have_lost() {
    let mut member = Member::new();
    let first = witness(&mut member, 7);
    member.checkpoint();
    member.restart();
    assert_eq!(continuity(&member, first), (true, true));
    member.grant(1, 100).unwrap();
    member.checkpoint();
    member.restart();
    assert_eq!(continuity(&member, first), (true, false));
}

#[test]
fn reader_that_falls_behind_is_not_continued() {
    let mut member = Member::new();
    let first = witness(&mut member, 7);
    for id in 1..=METADATA_LOG_BYTES / 64 {
        member.grant(id as i64, 100).unwrap();
    }
    assert_eq!(continuity(&member, first), (true, false));
    let second = witness(&mut member, 8);
    assert_eq!(continuity(&member, second), (true, true));
}
