//! The rows of a standby cluster and of fences in the page file's `Meta` tree.
//!
//! * `ringdStandby`: `StandbyState` of ringd.proto; absent if the cluster has neither a source nor a fence.
//! * `ringdStandby/` and a u32, big-endian, from 0: the parts of changes whose last part has not arrived.
//! * `ringdStandbyEnded`: u64, big-endian: the raft index at which the cluster last ceased to have either, or 0.

use super::StandbyTracker;
use crate::limits::standby::STANDBY_NUMBER_MAX;
use crate::state::backend::names::{STANDBY, STANDBY_ENDED, STANDBY_PART};
use crate::state_table::ClusterRole;
use bytes::Bytes;
use prost::Message;
use ringd_proto::depth::decode;
use ringd_proto::ringdpb::StandbyState;

/// Decodes and validates the value of [`STANDBY`].
pub fn decode_standby(value: &[u8]) -> Result<StandbyState, &'static str> {
    let state: Option<StandbyState> = decode(Bytes::copy_from_slice(value)).ok();
    let is_valid = |state: &StandbyState| match &state.source {
        Some(source) => (1..=STANDBY_NUMBER_MAX).contains(&source.revision),
        None => !state.fences.is_empty(),
    };
    let valid = state.filter(|state| state.epoch != 0 && is_valid(state));
    valid.ok_or("an invalid state of a standby cluster")
}

/// The role that a value of [`STANDBY`] records; `None` is a store without that row.
pub fn stored_role(value: Option<&[u8]>) -> Result<ClusterRole, &'static str> {
    let mut tracker = StandbyTracker::default();
    value.map_or(Ok(()), |value| tracker.restore(STANDBY, value))?;
    Ok(tracker.role())
}

fn part_key(number: usize) -> Vec<u8> {
    [STANDBY_PART, &(number as u32).to_be_bytes()].concat()
}

impl StandbyTracker {
    /// The rows that changed since the last call; `None` deletes one.
    pub(in crate::state) fn take_changes(&mut self) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let mut rows = Vec::new();
        if std::mem::take(&mut self.has_changed) {
            rows.push((STANDBY.to_vec(), self.is_active().then(|| self.state.encode_to_vec())));
            rows.push((STANDBY_ENDED.to_vec(), Some(self.ended_at.to_be_bytes().to_vec())));
        }
        for number in self.unchanged_parts..self.stored_parts.max(self.parts.len()) {
            rows.push((part_key(number), self.parts.get(number).map(|part| part.to_vec())));
        }
        (self.stored_parts, self.unchanged_parts) = (self.parts.len(), self.parts.len());
        rows
    }

    /// Restores a row of the `Meta` tree whose key begins with [`STANDBY`]. The parts must come in key order.
    pub(in crate::state) fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        if key == STANDBY {
            self.state = decode_standby(value)?;
            self.share_fenced_prefixes();
        } else if key == STANDBY_ENDED {
            self.ended_at = u64::from_be_bytes(value.try_into().map_err(|_| "an invalid log index")?);
        } else if key != part_key(self.parts.len()) || self.add_part(value).is_err() {
            return Err("an unexpected part of a standby cluster's batch");
        }
        Ok(())
    }

    /// Completes the restore. An import may have left parts without their standby cluster.
    pub(in crate::state) fn restored(&mut self) {
        (self.stored_parts, self.unchanged_parts) = (self.parts.len(), self.parts.len());
        if self.state.source.is_none() {
            self.clear_parts();
        }
    }
}
