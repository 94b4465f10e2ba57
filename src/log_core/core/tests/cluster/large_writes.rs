//! Writes that are too large for the reserved space, on volumes that are nearly full.

use super::*;
use crate::limits::LARGE_WRITE_BYTES;

const ALL: [u64; 3] = [1, 2, 3];
/// Space for the write, but not for what its checkpoint needs beside it.
const SHORT: Option<u64> = Some(3 * LARGE_WRITE_BYTES as u64 / 2);
const FOR_ONE: Option<u64> = Some(5 * LARGE_WRITE_BYTES as u64 / 2);

impl Cluster {
    /// A cluster that member 1 leads, and whose members know that their volumes can hold `free` bytes of writes.
    fn with_free_space(free: [Option<u64>; 3]) -> Cluster {
        let mut cluster = Cluster::acquainted();
        for (id, write_bytes) in ALL.into_iter().zip(free) {
            cluster.member(id).storage.space_mut().take_large_writes();
            cluster.request(id, |_| Request::FreeSpace { write_bytes });
        }
        for own in ALL {
            let peers = ALL.into_iter().filter(|peer| *peer != own);
            peers.for_each(|peer| cluster.poll_profile(own, peer));
        }
        cluster.tick();
        cluster
    }

    /// Begins a large write at each of the members `ids` at once, and returns how many are applied.
    fn write_large(&mut self, ids: &[u64]) -> usize {
        let begin = |id: &u64| {
            let request = InternalRaftRequest {
                header: Some(ringd_proto::etcdserverpb::RequestHeader {
                    id: self.next_token + 1,
                    ..Default::default()
                }),
                put: Some(put_request("large", vec![0; LARGE_WRITE_BYTES])),
                ..Default::default()
            };
            self.request(*id, |token| proposal(token, &request, 1))
        };
        let tokens = Vec::from_iter(ids.iter().map(begin));
        self.settle();
        let is_applied = |token: &u64| match self.take_reply(*token) {
            Some(Reply::Applied { .. }) => true,
            Some(Reply::Dropped {
                reason: RequestDropReason::NoSpace,
                ..
            }) => false,
            other => panic!("{other:?}"),
        };
        tokens.into_iter().filter(is_applied).count()
    }
}

#[test]
fn rule_8_large_write_needs_free_space_at_its_member_the_leader_and_a_quorum() {
    let cases = [
        ([FOR_ONE, FOR_ONE, SHORT], 2, 1),
        ([None, SHORT, None], 1, 1),
        ([None, SHORT, None], 2, 0),
        ([SHORT, None, None], 2, 0),
        ([None, SHORT, SHORT], 1, 0),
    ];
    for (free, through, applied) in cases {
        let mut cluster = Cluster::with_free_space(free);
        assert_eq!(cluster.write_large(&[through]), applied, "{free:?} through {through}");
        assert_eq!(cluster.put(through, "small"), 3 + applied as i64);
    }
}

#[test]
fn rule_8_free_space_of_a_stopped_member_does_not_count() {
    let mut cluster = Cluster::with_free_space([None, SHORT, None]);
    cluster.shut_down(3);
    assert_eq!(cluster.write_large(&[1]), 0);
}

#[test]
fn rule_8_large_writes_through_several_members_do_not_get_the_same_space() {
    for ids in [&[2, 3][..], &[1, 2, 3]] {
        let mut cluster = Cluster::with_free_space([FOR_ONE; 3]);
        assert_eq!(cluster.write_large(ids), 1);
        assert_eq!(
            cluster.write_large(&[2]),
            0,
            "the measurement does not show the write yet"
        );
    }
}
