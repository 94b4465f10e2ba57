//! How much of the log a member keeps behind its checkpoints, for others that do not have it yet.
//!
//! A few thousand entries, as etcd does (`--snapshot-catchup-entries`): in memory, within a bound of bytes, and what is
//! beyond that on the disk. There stays more, where it costs nothing and is of use: the segments that are kept anyway
//! (`--max-wals`), as long as they are shorter than a snapshot would be. While one is on its way, and for a while after
//! it arrived, a leader keeps everything behind it: else a member that takes long to get it finds the log gone on
//! without it, and needs the next snapshot, for ever (etcd keeps its log for as long, and for half a minute more). What
//! that member has yet to get stays for as long as it gets on. When the disk gets full, all of that goes. After a start
//! a leader offers what it has read of its log, which is not more than those few thousand.

use crate::consensus::node::Node;
use crate::consensus::replica::Replica;
use crate::consensus::storage::Retained;
use crate::limits::{SNAPSHOT_CATCHUP_BYTES_MAX, SNAPSHOT_CATCHUP_TIME};
use std::collections::BTreeMap;
use std::time::Duration;

/// Of a leader: a member that gets a snapshot, or has got one and lags still.
#[derive(Clone, Copy, Debug)]
struct CatchUp {
    /// The entry that the snapshot stands for, or that the member has reached; entries behind it are kept.
    index: u64,
    /// Until when, if it does not get on.
    until: Duration,
}

/// All of them.
pub struct Retention {
    catching_up: BTreeMap<u64, CatchUp>,
    /// Entries that are kept anyway.
    entries: u64,
    /// Bytes of them that stay in memory.
    bytes_max: usize,
}

impl Retention {
    /// Keeps so many entries for members that lag a little.
    pub fn new(entries: u64, bytes_max: usize) -> Retention {
        Retention {
            catching_up: BTreeMap::new(),
            entries,
            bytes_max,
        }
    }

    /// Notes who gets a snapshot now, and how far those have come who have got one.
    pub fn track_snapshots(&mut self, node: &Node, now: Duration) {
        let catching_up = &mut self.catching_up;
        let until = now + SNAPSHOT_CATCHUP_TIME;
        for (id, index) in node.snapshots_in_flight() {
            catching_up.insert(id, CatchUp { index, until });
        }
        let near = node.commit_index().saturating_sub(self.entries);
        catching_up.retain(|id, member| {
            // Nobody's on others than the leader.
            let Some((matched, _)) = node.progress(*id) else {
                return false;
            };
            if matched > member.index {
                *member = CatchUp { index: matched, until };
            }
            // Who has not answered since reads what it was sent.
            now < member.until && (matched < member.index || matched < near)
        });
    }

    /// What to keep behind a checkpoint at `index` that takes `stored_bytes`: nothing if the member is short of room,
    /// and nothing in memory if it is alone.
    pub fn retained_after(
        &mut self,
        index: u64,
        stored_bytes: u64,
        is_full: bool,
        replica: &Replica,
        now: Duration,
    ) -> Retained {
        self.track_snapshots(replica.node_ref(), now);
        if is_full {
            return Retained::NOTHING;
        }
        let wal = replica.wal_ref();
        let slowest = self.catching_up.values().map(|member| member.index).min();
        let followed = slowest.map(|index| index.max(wal.last_before(SNAPSHOT_CATCHUP_BYTES_MAX)));
        let cheaper = wal.last_before(stored_bytes.min(wal.bytes_kept()));
        let is_only_member = replica.node_ref().is_only_member();
        Retained {
            entries: if is_only_member { 0 } else { self.entries },
            bytes_max: self.bytes_max,
            on_disk_after: index
                .saturating_sub(self.entries)
                .min(cheaper)
                .min(followed.unwrap_or(u64::MAX)),
        }
    }
}
