//! The timing and the bounds of the probes with which a process of `--initial-cluster-state=auto` follows its peers.

use std::time::Duration;

/// The pause between two rounds of probes until the member has had a leader and its peers have reached it. It is
/// short, because the member's readiness waits for those rounds.
pub(crate) const ROUND_PAUSE_MIN: Duration = Duration::from_millis(250);
/// The pause between two probes of a peer that follows the same leader as this member, or runs without `auto`.
pub(crate) const SETTLED_PEER_PAUSE: Duration = Duration::from_secs(5);
/// A new caller is ignored if this many peers are already known only from calls, or from what callers report.
pub(crate) const CALLERS_MAX: usize = 16;
/// A seat that another peer reports is ignored if this many peers are already known. The entries of
/// `--initial-cluster` and the members of the process's own cluster are always added.
pub(crate) const PEERS_MAX: usize = 32;
