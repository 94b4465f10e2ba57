//! Queues the events of a watch of all keys.

use super::Replicator;
use crate::limits::{OUTBOX_BYTES, STALL_TIMEOUT};
use crate::run::cluster::Member;
use crate::run::connection::Connection;
use crate::run::journal::{Change, Interruption};
use crate::run::reader::RevisionReader;
use crate::{Error, Result};
use ringd_client::proto::admin::{ReplicatedChanges, ReplicatedRecord};
use ringd_state_machine::state::standby::covers;
use std::convert::Infallible;
use tokio::time::timeout;

impl<C: Connection> Replicator<'_, C> {
    pub(super) fn push(&self, changes: &ReplicatedChanges) -> Result<()> {
        let mut leases = self.leases.borrow_mut();
        changes.records.iter().for_each(|record| leases.note(record.lease));
        self.outbox.push(changes)
    }

    /// Queues all events of one revision. Their order gives the sub revisions, which is why all keys are watched.
    pub(super) fn push_revision(&self, revision: i64, changes: Vec<Change>) -> Result<(), Interruption> {
        let previous = self.revision();
        if revision <= previous {
            return Err(Error::Cluster(format!("the watch sent revision {revision} after {previous}")).into());
        }
        if revision > previous + 1 {
            let reason = format!("the source's revision was bumped from {previous} to {revision}");
            return Err(Interruption::Diverged(reason));
        }
        let numbered = changes.into_iter().zip(0..);
        let copied = numbered.filter(|(change, _)| covers(&self.initial.prefixes, &change.pair.key));
        let records = copied.map(|(Change { is_delete, pair }, sub)| {
            let deletion = ReplicatedRecord {
                key: pair.key,
                main: revision,
                sub,
                ..Default::default()
            };
            if is_delete {
                return deletion;
            }
            ReplicatedRecord {
                create_revision: pair.create_revision,
                version: pair.version,
                lease: pair.lease,
                value: pair.value,
                ..deletion
            }
        });
        Ok(self.push(&ReplicatedChanges {
            records: records.collect(),
            revision,
            ..Default::default()
        })?)
    }

    /// Keeps a watch of all keys open while the outbox has space. A watch that is not read would load the source.
    pub(super) async fn receive(&self, member: &dyn Member) -> Result<Infallible, Interruption> {
        loop {
            self.outbox.wait_until(|state| state.bytes() < OUTBOX_BYTES / 2).await;
            let mut reader = RevisionReader::open(member, self.revision() + 1).await?;
            while self.outbox.state().bytes() < OUTBOX_BYTES {
                let known = self.outbox.metrics.source_revision.get();
                match timeout(STALL_TIMEOUT, reader.next()).await {
                    Ok(next) => next
                        .map_err(Into::into)
                        .and_then(|(at, changes)| self.push_revision(at, changes))?,
                    Err(_) if self.revision() < known => {
                        return Err(Error::Cluster("the watch is stalled".to_string()).into());
                    }
                    Err(_) => {}
                }
            }
        }
    }
}
