//! Makes the delta entry for a client's guarded put, from the base in this serve core's memory.
//!
//! The entry for each kind of write:
//!
//! * a guarded put whose base is in the member's memory: a delta against the base.
//! * a creation, or a guarded put whose base is compacted or only on disk: the value compressed by itself.
//! * a value under 1 KiB, a request over 1.5 MiB, or one that would shrink by less than a quarter: unchanged.
//! * a value that looks encrypted or compressed, by a sample of 128 bytes: unchanged.
//! * any other write, a proposal that is sent again, and one whose base precedes the member's startup: unchanged.
//!
//! The values of `--value-deltas`:
//!
//! * `auto` (default): delta entries while the feature is on, unless the member is alone.
//! * `always`: also as the only member, where they save only WAL bytes.
//! * `never`: the member does not advertise the feature, which turns it off for the cluster. No delta entry reaches its
//!   WAL, but it replays those that are there.

use crate::core::CallParts;
use crate::core::call::caller::Caller;
use bytes::Bytes;
use ringd_state_machine::state::delta::{GuardedPut, find_base};
use ringd_storage::pages::RecordId;

impl CallParts<'_> {
    /// The delta entry for `entry`, if it is worth proposing. A base that is not in memory is not waited for.
    pub(in crate::core) fn encode_delta(&mut self, caller: Caller, entry: &[u8], put: &GuardedPut) -> Option<Bytes> {
        let pinned = self.reads.index.pin();
        let view = pinned.view();
        let key = &entry[put.key.clone()];
        // Apply refuses a caller who may not read the key, but the size of its delta, which shows in the metrics, would
        // let it guess the value piece by piece (safety rule 47).
        if let Some(permissions) = &view.permissions {
            let principal = self.auth(caller).principal(permissions).ok()?;
            principal.may_read(key, b"").ok()?;
        }
        // A base that is superseded serves too, so an update that will fail for a conflict is just as small.
        let Some(base) = find_base(&pinned, key, put.revision, put.revision.min(view.revision)) else {
            return self.log.deltas.encode(entry, put, None);
        };
        if let Some(recent) = view.window.get(base) {
            return self.log.deltas.encode(entry, put, Some(recent.fields().value));
        }
        let id = RecordId::new(base.main, base.sub);
        let stored = view.pages.record(&mut self.reads.pages.cache(), id).ok().flatten();
        let value = stored.as_ref().map(|record| record.view().value);
        self.log.deltas.encode(entry, put, value)
    }
}
