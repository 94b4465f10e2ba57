//! The reference model's fence: which requests it refuses.

use super::{Op, ReferenceKvStore};

/// The fence of a prefix, or of everything if that is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelFence {
    pub prefix: String,
    /// The index of the entry that set it.
    pub epoch: u64,
}

impl ReferenceKvStore {
    /// Whether the fence refuses a request.
    pub fn is_fenced(&self, op: &Op) -> bool {
        let Some(ModelFence { prefix, .. }) = &self.fence else {
            return false;
        };
        let has_fenced_key = |id| {
            self.leases
                .get(id)
                .into_iter()
                .flatten()
                .any(|key| key.starts_with(prefix))
        };
        match op {
            Op::Put(put) => put.key.starts_with(prefix) || has_fenced_key(&put.lease),
            Op::Delete { key, end } => {
                key.starts_with(prefix) || end.as_ref().is_some_and(|end| key < prefix && prefix < end)
            }
            Op::Txn { then, otherwise, .. } => then.iter().chain(otherwise).any(|op| self.is_fenced(op)),
            Op::Revoke { id } => prefix.is_empty() || has_fenced_key(id),
            Op::Grant { .. } | Op::Compact { .. } => prefix.is_empty(),
            Op::Get { .. } | Op::Alarm { .. } | Op::Disarm { .. } => false,
        }
    }

    /// Sets the fence, unless a lease has keys on both sides of it.
    pub fn set_fence(&mut self, fence: ModelFence) {
        let is_divided = self.leases.values().any(|keys| {
            let fenced = keys.iter().filter(|key| key.starts_with(&fence.prefix)).count();
            0 < fenced && fenced < keys.len()
        });
        if !is_divided {
            self.fence = Some(fence);
        }
    }
}
