//! Compaction as kube-apiserver does it: a Txn on the version of `compact_rev_key`, then a Compact to the revision of
//! the previous Txn. That revision is the key's `mod_revision`, so the schedule continues from one run to the next.

use super::{InFlightCallTag, Nanos};
use crate::client::{Client, KeyValueMetadata, RpcMethod, ScannedResponse, requests};

const KEY: &[u8] = b"compact_rev_key";
const ALREADY_COMPACTED: &str = "required revision has been compacted";

#[derive(Clone, Copy)]
enum NextCompactorRequest {
    Txn,
    Compact(i64),
}

pub struct Compactor {
    /// The time between compactions; 0 disables them.
    interval: Nanos,
    due: Nanos,
    step: NextCompactorRequest,
    key: KeyValueMetadata,
    pub compactions: u64,
}

impl Compactor {
    pub fn new(first: Nanos, interval: Nanos) -> Compactor {
        Compactor {
            interval,
            due: first,
            step: NextCompactorRequest::Txn,
            key: KeyValueMetadata::default(),
            compactions: 0,
        }
    }

    /// Sends the next request on the compactor's own connection, if one is due.
    pub fn send(&mut self, client: &mut Client<InFlightCallTag>, now: Nanos) {
        if self.interval == 0 || client.in_flight() > 0 {
            return;
        }
        match self.step {
            NextCompactorRequest::Txn if now >= self.due => {
                let value = self.key.mod_revision.to_string();
                let request =
                    |out: &mut Vec<u8>| requests::update_version(out, KEY, self.key.version, value.as_bytes());
                client.call(RpcMethod::Txn, InFlightCallTag::Compactor, request);
            }
            NextCompactorRequest::Txn => {}
            NextCompactorRequest::Compact(revision) => {
                client.call(RpcMethod::Compact, InFlightCallTag::Compactor, |out| {
                    requests::compact(out, revision)
                });
            }
        }
    }

    /// Handles a response, and returns the error of a failed call.
    pub fn complete(&mut self, response: &mut ScannedResponse, now: Nanos) -> Option<String> {
        match self.step {
            _ if response.refused => {}
            NextCompactorRequest::Compact(_) => {
                self.compactions += u64::from(response.error.is_none());
                self.step = NextCompactorRequest::Txn;
            }
            NextCompactorRequest::Txn if response.succeeded => {
                if self.key.mod_revision > 0 {
                    self.step = NextCompactorRequest::Compact(self.key.mod_revision);
                }
                (self.key.mod_revision, self.key.version) = (response.revision, self.key.version + 1);
                self.due = now + self.interval;
            }
            NextCompactorRequest::Txn => self.key = response.row,
        }
        response.error.take().filter(|error| !error.contains(ALREADY_COMPACTED))
    }
}
