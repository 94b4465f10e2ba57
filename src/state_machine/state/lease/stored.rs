//! Leases in the page file and in etcd's database. The key is the ID, big-endian, and the value a `leasepb.Lease`.
//!
//! The attached keys are not stored with a lease. Startup finds them in the index, since each record names its lease.

use super::{Lease, Lessor};
use crate::mvcc::index::{KeyIndexTree, NEWEST};
use crate::state::read::for_each;
use prost::Message;
use ringd_proto::leasepb;
use ringd_proto::ringdpb::ReplicatedLease;
use ringd_wire_format::bounded;
use std::ops::ControlFlow;

/// Decodes and validates a stored lease.
pub(in crate::state) fn decode_stored(key: &[u8], value: &[u8]) -> Result<leasepb::Lease, &'static str> {
    let lease = bounded::decode::<leasepb::Lease>(value).map_err(|_| "an invalid leasepb.Lease")?;
    if key != lease.id.to_be_bytes() || lease.id == 0 {
        return Err("a lease with a zero or mismatched ID");
    }
    Ok(lease)
}

impl Lease {
    fn encode(&self, id: i64) -> Vec<u8> {
        leasepb::Lease {
            id,
            ttl: self.ttl_s,
            remaining_ttl: self.remaining_ttl_s,
        }
        .encode_to_vec()
    }
}

impl Lessor {
    /// Restores a stored lease at startup, before its keys are attached.
    pub(crate) fn restore(&mut self, stored: &leasepb::Lease) {
        let ttl_s = stored.ttl.max(self.config.min_ttl_s);
        self.leases.insert(stored.id, Lease::new(ttl_s, stored.remaining_ttl));
    }

    /// Attaches every live key of the restored `index` to the lease that its newest version names.
    pub(in crate::state) fn attach_restored_keys(&mut self, index: &KeyIndexTree) {
        for_each(index, b"", b"\0", NEWEST, |key, meta| {
            if meta.lease != 0 {
                self.attach(meta.lease, key, index);
            }
            ControlFlow::Continue(())
        });
    }

    #[inline]
    pub(in crate::state) fn has_unlogged(&self) -> bool {
        !self.unlogged.is_empty()
    }

    /// The grants and revocations since the last call.
    pub(in crate::state) fn take_unlogged(&mut self) -> impl Iterator<Item = ReplicatedLease> {
        self.unlogged.drain(..)
    }

    /// All leases, with the TTLs that they were granted.
    pub(in crate::state) fn granted(&self) -> Vec<ReplicatedLease> {
        let granted = |(&id, lease): (&i64, &Lease)| ReplicatedLease { id, ttl: lease.ttl_s };
        self.leases.iter().map(granted).collect()
    }

    /// The leases that changed since the last call, as stored key and value. The value is `None` for a revoked lease.
    pub(crate) fn take_changes(&mut self) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let changed = std::mem::take(&mut self.changed);
        let stored = |id: i64| {
            (
                id.to_be_bytes().to_vec(),
                self.leases.get(&id).map(|lease| lease.encode(id)),
            )
        };
        changed.into_iter().map(stored).collect()
    }
}
