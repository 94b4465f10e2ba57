//! Cluster membership: configuration changes, this member's published attributes, and its removal.

pub mod attributes;
pub mod changes;
pub mod conf_change;
pub mod removal;
