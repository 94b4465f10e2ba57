//! The bounds of the picture of the peers.

use std::time::Duration;

/// The pause between two rounds, and that until a member has first been ready.
pub const ROUND_PAUSE: Duration = Duration::from_secs(1);
pub const ROUND_PAUSE_MIN: Duration = Duration::from_millis(250);
/// How long a peer that follows the same leader is not asked again.
pub const SETTLED_PEER_PAUSE: Duration = Duration::from_secs(5);
/// How long a process accepts calls before it concludes that it has no cluster. Members redial ten times a second.
pub const BOOTSTRAP_LISTEN: Duration = Duration::from_secs(2);
/// How long a serving member leaves a lesser cluster to withdraw, or a fellow to learn of a new leader.
pub const RIVAL_GRACE: Duration = Duration::from_secs(3);
/// How long a caller stays in the picture after its last call.
pub const CALLER_MEMORY: Duration = Duration::from_secs(10);
/// The most callers, and the most peers up to which those that others name are added.
pub const CALLERS_MAX: usize = 16;
pub const PEERS_MAX: usize = 32;
/// How far a recovery raises the revision: as far as the runbook for a restore does.
pub const RECOVERY_BUMP: i64 = 1_000_000_000;
