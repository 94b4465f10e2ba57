//! Cluster membership: manual and automatic changes, this member's published attributes, and its removal.

pub mod attributes;
pub mod autopilot;
pub mod changes;
pub mod conf_change;
pub mod feature_exclusion;
pub mod features;
pub mod impairment;
mod initial_root;
pub mod removal;
