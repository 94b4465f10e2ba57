//! Progress hints: the evidence that a client may be waiting for a watch to reach a revision.
//!
//! A cache that is fed by a watch serves a consistent read by learning the store's revision, and then waiting until the
//! watch has reached it. Kubernetes learns the revision from a get of the watched prefix, which is not a key (the
//! revision probe), or from a transaction that failed on a key with that prefix.

use crate::limits::{PROGRESS_HINT_KEY_BYTES, PROGRESS_HINT_PARENTS};
use ringd_disk::crc::crc32c;

/// Says that a client may be waiting for its watch of a prefix to reach a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProgressHint {
    /// The prefix's [`prefix_hash`]. A collision only causes a needless notification.
    pub prefix: u32,
    pub revision: i64,
}

/// A message about progress hints, between the cores of a member or between members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProgressHintMessage {
    /// The sender serves clients that wait for their watches, and so wants to get hints.
    Subscribe,
    Hints(Vec<ProgressHint>),
}

impl ProgressHint {
    /// The hint of a get that found no `key` at `revision`.
    pub fn of_probe(key: &[u8], revision: i64) -> ProgressHint {
        let prefix = prefix_hash(key);
        ProgressHint { prefix, revision }
    }

    /// The hints of a transaction that failed on `key` at `revision`: one for each prefix that ends with a slash.
    pub fn of_conflict(key: &[u8], revision: i64) -> impl Iterator<Item = ProgressHint> + Clone {
        let key = &key[..key.len().min(PROGRESS_HINT_KEY_BYTES)];
        let slashes = (0..key.len()).rev().filter(|at| key[*at] == b'/');
        let nearest = slashes.take(PROGRESS_HINT_PARENTS);
        nearest.map(move |at| ProgressHint::of_probe(&key[..=at], revision))
    }
}

/// The CRC-32C of a prefix without its final slash, which Kubernetes' watch has and its probe lacks.
pub(super) fn prefix_hash(prefix: &[u8]) -> u32 {
    let prefix = prefix.strip_suffix(b"/").unwrap_or(prefix);
    crc32c(&prefix[..prefix.len().min(PROGRESS_HINT_KEY_BYTES)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_part_of_the_peer_protocol() {
        assert_eq!(prefix_hash(b"123456789"), 0xe306_9283);
        assert_eq!(prefix_hash(b"123456789/"), 0xe306_9283);
    }

    #[test]
    fn a_conflict_hints_at_the_nearest_parents() {
        let hints: Vec<_> = ProgressHint::of_conflict(b"/registry/pods/default/web", 7).collect();
        let parents = ["/registry/pods/default", "/registry/pods", "/registry", "/"];
        assert_eq!(hints, parents.map(|key| ProgressHint::of_probe(key.as_bytes(), 7)));
        assert_eq!(ProgressHint::of_conflict(b"flat", 7).count(), 0);
        assert_eq!(
            ProgressHint::of_conflict(&[b'/'; 100], 7).count(),
            PROGRESS_HINT_PARENTS
        );
    }
}
