//! Finds the peers again after the whole cluster has moved to new addresses.
//!
//! The peer URLs are replicated, so `member update` needs a quorum, and members that know only each other's old URLs
//! form none. So a member that has moved itself also dials the URLs in `--initial-cluster`, until the membership has
//! others than at its startup. That changes no replicated state, and a peer must still have the right cluster ID and
//! member ID.
//!
//! Every other member ignores the flag, as in etcd. Its list may be years old, and lead to a copy of the cluster.

use ringd_state_machine::state::members::Member;
use std::collections::BTreeMap;

/// The peers whose URLs in `--initial-cluster` differ from those in the membership at startup.
#[derive(Debug, Default)]
pub struct MovedPeers {
    moves: BTreeMap<u64, Move>,
    /// This member's URLs in the membership, if it has moved together with a peer.
    own_stored_urls: Vec<String>,
}

#[derive(Debug)]
struct Move {
    from: Vec<String>,
    to: Vec<String>,
}

impl MovedPeers {
    /// `own` is this member as its flags describe it, and `listed` has the URLs of `--initial-cluster` by name.
    pub fn find(own: &Member, members: &[Member], listed: &BTreeMap<String, Vec<String>>) -> MovedPeers {
        let is_advertised = |urls: &[String]| urls.iter().any(|url| own.peer_urls.contains(url));
        let moved = (members.iter()).find(|member| member.id == own.id && !is_advertised(&member.peer_urls));
        let is_list_current = listed.get(&own.name).is_some_and(|urls| is_advertised(urls));
        let Some(stored) = moved.filter(|_| is_list_current) else {
            return MovedPeers::default();
        };
        let mut moves = BTreeMap::new();
        for member in members.iter().filter(|member| member.id != own.id) {
            let mut to = listed.get(&member.name).cloned().unwrap_or_default();
            to.retain(|url| !member.peer_urls.contains(url));
            if !to.is_empty() {
                let from = member.peer_urls.clone();
                moves.insert(member.id, Move { from, to });
            }
        }
        for (id, moved) in &moves {
            tracing::warn!(
                "remote-peer-id" = format!("{id:x}"),
                "remote-peer-urls" = moved.to.join(","),
                "this member and a peer have moved; dialing the peer's URLs in --initial-cluster until `ringctl \
                 member update` has stored them"
            );
        }
        let own_stored_urls = if moves.is_empty() {
            Vec::new()
        } else {
            stored.peer_urls.clone()
        };
        MovedPeers { moves, own_stored_urls }
    }

    /// Where this member still runs if its data was copied, and not moved.
    pub(crate) fn own_stored_urls(&self) -> &[String] {
        &self.own_stored_urls
    }

    /// The URLs at which to dial a member, in order. The stored ones remain, because the list may be wrong.
    pub(crate) fn urls(&self, member: &Member) -> Vec<String> {
        let pending = self
            .moves
            .get(&member.id)
            .filter(|moved| moved.from == member.peer_urls);
        let listed = pending.into_iter().flat_map(|moved| &moved.to);
        listed.chain(&member.peer_urls).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, url: &str) -> Member {
        Member {
            id,
            name: format!("m{id}"),
            peer_urls: vec![url.to_string()],
            ..Member::default()
        }
    }

    #[test]
    fn list_counts_only_for_a_member_that_has_moved_and_until_the_update() {
        for (advertised, own_entry, stored, expected) in [
            ("new1", "new1", "old2", "new2,old2"),
            ("new1", "new1", "updated2", "updated2"),
            ("old1", "old1", "old2", "old2"),
            ("old1", "new1", "old2", "old2"),
            ("new1", "old1", "old2", "old2"),
        ] {
            let listed = [member(1, own_entry), member(2, "new2")].map(|member| (member.name, member.peer_urls));
            let members = [member(1, "old1"), member(2, "old2")];
            let listed = listed.into();
            let moved = MovedPeers::find(&member(1, advertised), &members, &listed);
            let has_moved = advertised == "new1" && own_entry == "new1";
            assert_eq!(moved.own_stored_urls().join(","), if has_moved { "old1" } else { "" });
            let urls = moved.urls(&member(2, stored)).join(",");
            assert_eq!(urls, expected, "{advertised} {own_entry} {stored}");
        }
    }
}
