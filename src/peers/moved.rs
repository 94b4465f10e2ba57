//! Finds the peers again after the whole cluster has moved to new addresses.
//!
//! The peer URLs are replicated, so `member update` needs a quorum, and members that know only each other's old URLs
//! form none. So a member that has moved itself also dials the URLs in `--initial-cluster`, until the membership has
//! others than at its startup. That changes no replicated state, and a peer must still have the right cluster ID and
//! member ID.
//!
//! Every other member ignores the flag, as in etcd. Its list may be years old, and lead to a copy of the cluster. A
//! member also ignores the flag while a peer runs at its old URL, because the data was then copied and not moved.

use ringd_state_machine::state::members::Member;
use std::collections::BTreeMap;

/// The peers whose URLs in `--initial-cluster` differ from those in the membership at startup.
#[derive(Debug, Default)]
pub struct MovedPeers(BTreeMap<u64, Move>);

#[derive(Debug)]
struct Move {
    from: Vec<String>,
    to: Vec<String>,
}

impl MovedPeers {
    /// `own` is this member as its flags describe it, and `listed` has the URLs of `--initial-cluster` by name.
    /// `runs_at` tells whether a member of this cluster responds at a URL.
    pub fn find(
        own: &Member,
        members: &[Member],
        listed: &BTreeMap<String, Vec<String>>,
        runs_at: impl Fn(&str) -> bool,
    ) -> MovedPeers {
        let is_advertised = |urls: &[String]| urls.iter().any(|url| own.peer_urls.contains(url));
        let has_moved = (members.iter()).any(|member| member.id == own.id && !is_advertised(&member.peer_urls));
        let is_list_current = listed.get(&own.name).is_some_and(|urls| is_advertised(urls));
        if !has_moved || !is_list_current {
            return MovedPeers::default();
        }
        let mut moves = BTreeMap::new();
        for member in members.iter().filter(|member| member.id != own.id) {
            let mut to = listed.get(&member.name).cloned().unwrap_or_default();
            to.retain(|url| !member.peer_urls.contains(url));
            if !to.is_empty() {
                let from = member.peer_urls.clone();
                moves.insert(member.id, Move { from, to });
            }
        }
        if let Some(url) = moves.values().flat_map(|moved| &moved.from).find(|url| runs_at(url)) {
            tracing::error!(
                url,
                "a member still runs at its old peer URL, so the new URLs could form a second cluster; ignoring \
                 --initial-cluster until that member is stopped and this one restarted"
            );
            return MovedPeers::default();
        }
        for (id, moved) in &moves {
            tracing::warn!(
                "remote-peer-id" = format!("{id:x}"),
                "remote-peer-urls" = moved.to.join(","),
                "this member and a peer have moved; dialing the peer's URLs in --initial-cluster until `ringctl \
                 member update` has stored them"
            );
        }
        MovedPeers(moves)
    }

    /// The URLs at which to dial a member, in order. The stored ones remain, because the list may be wrong.
    pub(crate) fn urls(&self, member: &Member) -> Vec<String> {
        let pending = self.0.get(&member.id).filter(|moved| moved.from == member.peer_urls);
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
            let copied = MovedPeers::find(&member(1, advertised), &members, &listed, |url| url == "old2");
            assert_eq!(copied.urls(&member(2, stored)), [stored]);
            let moved = MovedPeers::find(&member(1, advertised), &members, &listed, |_| false);
            let urls = moved.urls(&member(2, stored)).join(",");
            assert_eq!(urls, expected, "{advertised} {own_entry} {stored}");
        }
    }
}
