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
use crate::consensus::storage::Kept;
use crate::limits::{SNAPSHOT_CATCHUP_BYTES_MAX, SNAPSHOT_CATCHUP_TIME};
use std::collections::BTreeMap;
use std::time::Duration;

/// Of a leader: a member that gets a snapshot, or has got one and lags still.
#[derive(Clone, Copy, Debug)]
struct Joining {
    /// The entry that the snapshot stands for, or that the member has reached; entries behind it are kept.
    index: u64,
    /// Until when, if it does not get on.
    until: Duration,
}

/// All of them.
pub struct Retention {
    joining: BTreeMap<u64, Joining>,
    /// Entries that are kept anyway.
    entries: u64,
    /// Bytes of them that stay in memory.
    bytes_max: usize,
}

impl Retention {
    /// Keeps so many entries for members that lag a little.
    pub fn new(entries: u64, bytes_max: usize) -> Retention {
        Retention {
            joining: BTreeMap::new(),
            entries,
            bytes_max,
        }
    }

    /// Notes who gets a snapshot now, and how far those have come who have got one.
    pub fn note_snapshots(&mut self, node: &Node, now: Duration) {
        let joining = &mut self.joining;
        let until = now + SNAPSHOT_CATCHUP_TIME;
        for (id, index) in node.snapshots_under_way() {
            joining.insert(id, Joining { index, until });
        }
        let near = node.commit_index().saturating_sub(self.entries);
        joining.retain(|id, noted| {
            // Nobody's on others than the leader.
            let Some((matched, _)) = node.progress(*id) else {
                return false;
            };
            if matched > noted.index {
                *noted = Joining { index: matched, until };
            }
            // Who has not answered since reads what it was sent.
            now < noted.until && (matched < noted.index || matched < near)
        });
    }

    /// What to keep behind a checkpoint at `index` that takes `stored_bytes`: nothing if the member is short of room,
    /// and nothing in memory if it is alone.
    pub fn kept_behind(
        &mut self,
        index: u64,
        stored_bytes: u64,
        is_full: bool,
        replica: &Replica,
        now: Duration,
    ) -> Kept {
        self.note_snapshots(replica.node_ref(), now);
        if is_full {
            return Kept::NOTHING;
        }
        let wal = replica.wal_ref();
        let slowest = self.joining.values().map(|noted| noted.index).min();
        let followed = slowest.map(|index| index.max(wal.last_before(SNAPSHOT_CATCHUP_BYTES_MAX)));
        let cheaper = wal.last_before(stored_bytes.min(wal.bytes_kept()));
        let is_alone = replica.node_ref().is_alone();
        Kept {
            entries: if is_alone { 0 } else { self.entries },
            bytes_max: self.bytes_max,
            on_disk_after: index
                .saturating_sub(self.entries)
                .min(cheaper)
                .min(followed.unwrap_or(u64::MAX)),
        }
    }
}
