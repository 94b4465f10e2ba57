//! Compaction as kube-apiserver does it: a Txn on the version of `compact_rev_key`, then a Compact to the revision of
//! the previous Txn. That revision is the key's `mod_revision`, so the schedule continues from one run to the next.

use super::{Call, Nanos};
use crate::objects::client::Client;
use crate::objects::requests;
use crate::objects::scan::{KeyValueMetadata, Response, RpcMethod};

const KEY: &[u8] = b"compact_rev_key";
const ALREADY_COMPACTED: &str = "required revision has been compacted";

#[derive(Clone, Copy)]
enum CompactorStep {
    Txn,
    Compact(i64),
}

pub struct Compactor {
    /// 0 disables compaction.
    interval: Nanos,
    due: Nanos,
    step: CompactorStep,
    key: KeyValueMetadata,
    /// The highest revision that a Compact was sent for.
    pub revision: i64,
    pub compactions: u64,
}

impl Compactor {
    pub fn new(first: Nanos, interval: Nanos) -> Compactor {
        Compactor {
            interval,
            due: first,
            step: CompactorStep::Txn,
            key: KeyValueMetadata::default(),
            revision: 0,
            compactions: 0,
        }
    }

    /// Sends the next request on the compactor's own connection, if one is due.
    pub fn send(&mut self, client: &mut Client<Call>, now: Nanos) {
        if self.interval == 0 || client.in_flight() > 0 {
            return;
        }
        match self.step {
            CompactorStep::Txn if now >= self.due => {
                let value = self.key.mod_revision.to_string();
                let request =
                    |out: &mut Vec<u8>| requests::update_version(out, KEY, self.key.version, value.as_bytes());
                client.call(RpcMethod::Txn, Call::Compactor, request);
            }
            CompactorStep::Txn => {}
            CompactorStep::Compact(revision) => {
                self.revision = revision;
                client.call(RpcMethod::Compact, Call::Compactor, |out| {
                    requests::compact(out, revision)
                });
            }
        }
    }

    /// Handles a response, and returns the error of a failed call.
    pub fn complete(&mut self, response: &mut Response, now: Nanos) -> Option<String> {
        match self.step {
            _ if response.refused => {}
            CompactorStep::Compact(_) => {
                self.compactions += u64::from(response.error.is_none());
                self.step = CompactorStep::Txn;
            }
            CompactorStep::Txn if response.succeeded => {
                if self.key.mod_revision > 0 {
                    self.step = CompactorStep::Compact(self.key.mod_revision);
                }
                (self.key.mod_revision, self.key.version) = (response.revision, self.key.version + 1);
                self.due = now + self.interval;
            }
            CompactorStep::Txn => self.key = response.row,
        }
        response.error.take().filter(|error| !error.contains(ALREADY_COMPACTED))
    }
}
