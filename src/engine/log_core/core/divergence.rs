//! Drives the [inquiry](crate::log_core::replication::divergence) about a disputed base.

use super::{FatalError, LogCore};
use crate::log_core::fatal::PageFileLoadError;
use crate::log_core::replication::divergence::{DeadEnd, Verdict};
use crate::peer_protocol::messages::{VersionQuery, VersionReply};
use bytes::Bytes;
use ringd_base::io::corruption::Damage;
use std::time::Duration;

impl LogCore {
    fn peer_ids(&self) -> Vec<u64> {
        let ids = self.state.members().iter().map(|member| member.id);
        ids.filter(|id| *id != self.member_id()).collect()
    }

    /// The entry for which apply waits for a peer's value, if any.
    pub(in crate::log_core) fn awaited_entry(&self) -> Option<u64> {
        self.divergence.blocked_index()
    }

    /// Pauses apply before the delta entry `index`, which does not fit this member's base, and asks the peers.
    pub(super) fn dispute_entry(&mut self, index: u64, query: VersionQuery, now: Duration) {
        tracing::error!(
            index,
            revision = query.base_revision,
            "a key-value differs from that of the member that proposed a delta entry against it; asking the peers"
        );
        self.divergence.begin(query, Some(index), now);
        self.ask_peers(now);
    }

    /// Handles the news that a peer has another value than this member for `key` at `revision`.
    pub(super) fn dispute_base(&mut self, key: Bytes, revision: i64, checksum: u32, now: Duration) {
        if !self.divergence.is_idle() || self.is_corrupt() {
            return;
        }
        tracing::warn!(
            revision,
            "a peer has another key-value for a revision; asking the other peers"
        );
        let query = VersionQuery {
            key,
            base_revision: revision,
            next_revision: 0,
            checksum,
        };
        self.divergence.begin(query, None, now);
        self.ask_peers(now);
    }

    fn ask_peers(&mut self, now: Duration) {
        // The transport does not know the peers before startup has ended.
        if self.startup.is_replaying {
            return;
        }
        let peers = self.peer_ids();
        for (to, query) in self.divergence.requests(peers.into_iter(), now) {
            self.outgoing.fetch_versions(to, query);
        }
    }

    /// Handles a peer's reply.
    pub(super) fn on_versions(&mut self, from: u64, query: &VersionQuery, reply: &VersionReply, now: Duration) {
        if !self.divergence.on_reply(from, query, reply) {
            return;
        }
        if let (Some(index), VersionReply::Found { base, next, .. }) = (self.divergence.blocked_index(), reply)
            && (self.deltas).expand_from_peer(self.replica.node_ref(), index, base.as_deref(), next.as_deref())
        {
            let peer = format!("{from:x}");
            tracing::warn!(
                index,
                "remote-peer-id" = peer,
                "expanded a delta entry with a peer's key-value"
            );
            self.divergence.unblock();
        }
        match self.divergence.verdict(&self.replica.node_ref().conf_state().voters) {
            Some((Verdict::Diverged, revision)) => {
                let description = format!("this member's key-value at revision {revision} differs from a quorum's");
                self.on_damage(Damage::Diverged, &description, now);
            }
            Some((Verdict::Agrees, revision)) => {
                tracing::warn!(
                    revision,
                    "a quorum agrees with this member's key-value; a peer has diverged"
                )
            }
            Some((Verdict::Undecidable, revision)) => {
                tracing::error!(
                    revision,
                    "members have different key-values, and no quorum agrees on one"
                )
            }
            None => {}
        }
    }

    /// Repeats the requests, and ends a wait that is in vain.
    pub(super) fn poll_divergence(&mut self, now: Duration) -> Result<(), FatalError> {
        if self.divergence.is_idle() {
            return Ok(());
        }
        self.ask_peers(now);
        let voters = &self.replica.node_ref().conf_state().voters;
        let dead_end = self.divergence.dead_end(&self.peer_ids(), voters, now);
        let (Some(dead_end), Some(index)) = (dead_end, self.divergence.blocked_index()) else {
            return Ok(());
        };
        self.divergence.unblock();
        let problem = PageFileLoadError::OtherBase { index };
        match dead_end {
            DeadEnd::LeftBehind => self.on_damage(Damage::Corrupt, &problem.to_string(), now),
            DeadEnd::BaseLost => (self.corruption).report(&problem.to_string(), self.state.alarms(), now),
        }
        self.halt_apply(problem.into(), now)
    }
}
