//! The parts that drive raft: proposals, ReadIndex, peer messages, leadership and snapshot installation.

pub mod bound_proposals;
pub mod conditions;
pub mod connectivity;
pub mod contact;
pub mod divergence;
mod follower_latency;
pub mod incoming;
pub mod leader_change;
pub mod leader_loss;
pub mod leadership;
mod log_loss;
mod loss_probes;
mod new_term;
pub mod outgoing;
pub mod progress_hints;
pub mod proposals;
pub mod read_index;
pub mod read_pacer;
pub mod round_pacer;
pub mod self_repair;
pub mod snapshot_install;
pub mod ticker;
mod waiters;
pub mod withdrawals;
