//! Brings the destination to a revision from which a member can be followed: by the initial copy, or by a check.

use super::Replicator;
use crate::format::BackupPosition;
use crate::limits::STANDBY_CALL_TIMEOUT;
use crate::run::backlog::Backlog;
use crate::run::cluster::{Database, Member};
use crate::run::connection::Connection;
use crate::run::continuity::{check_history, compare_keys};
use crate::run::journal::{Interruption, check_poll};
use crate::run::progress::{StepProgress, logged};
use crate::run::reader::{poll, while_connected};
use crate::standby::clusters::identify;
use crate::standby::copy::{SnapshotHistory, SnapshotMetadata};
use crate::{Error, Result};
use ringd_client::Reason;
use ringd_client::proto::LeaseLeasesRequest;
use ringd_client::proto::admin::ReplicatedChanges;
use std::collections::HashSet;
use std::sync::Arc;
use tracing::info;

impl<C: Connection> Replicator<'_, C> {
    /// Returns a snapshot if the initial copy is incomplete. Otherwise proves that the member has the history that the
    /// destination ends with.
    pub(super) async fn prepare(&self, member: &dyn Member) -> Result<Option<Arc<dyn Database>>, Interruption> {
        self.outbox.flush().await;
        let destination = self.clusters.destination.with_timeout(STANDBY_CALL_TIMEOUT);
        // The list of leases and the keys are local reads, so they must come from a member that is known to be current.
        let destination = current_member(&destination).await?;
        let listed = destination.call(LeaseLeasesRequest {}).await?.leases;
        listed.iter().for_each(|lease| self.leases.borrow_mut().note(lease.id));
        let first = poll(member, 0).await?;
        let position = BackupPosition {
            cluster_id: self.source_id,
            revision: self.revision(),
            ..Default::default()
        };
        if self.is_copying.get() {
            check_poll(&position, &first)?;
            info!(revision = position.revision, "copying a snapshot of the source");
            return Ok(Some(member.snapshot().await?.await?));
        }
        check_history(&position, &first)?;
        let standby = destination.to_member(&self.clusters.spool_directory);
        let backlog = Backlog::after(position.revision, &Default::default());
        let compared = compare_keys(member, &standby, &backlog, &self.initial.prefixes);
        while_connected(&standby, backlog.collect_during(member, compared)).await??;
        // A compaction may have removed these revisions from the source by now.
        (backlog.into_revisions()).try_for_each(|(revision, changes)| self.push_revision(revision, changes))?;
        Ok(None)
    }

    /// Logs while the destination applies the end of the copy, which the outbox still holds.
    pub(super) async fn report_queued_copy(&self) {
        let revision = self.revision();
        let metrics = &self.outbox.metrics;
        let total = metrics.sent_bytes.get() + metrics.queued_bytes.get();
        logged("waiting for the destination to apply the copy", async |progress| {
            while metrics.revision.get() < revision {
                progress.set(metrics.sent_bytes.get() as u64, total as u64);
                self.outbox.changed.notified().await;
            }
        })
        .await;
        info!(revision, "the initial copy is complete");
    }

    pub(super) async fn copy(&self, database: Arc<dyn Database>, progress: &StepProgress) -> Result<(), Interruption> {
        let (reached, prefixes) = (self.revision(), &self.initial.prefixes);
        let metadata = SnapshotMetadata::read(&database).await?;
        let (compact_revision, began_with) = (metadata.compact_revision, self.copy_compact_revision.get());
        if compact_revision < began_with {
            return Err(Error::Cluster("the member's snapshot lacks a compaction".to_string()).into());
        }
        let open = || SnapshotHistory::open(database.clone(), compact_revision, prefixes.clone());
        if reached > 1 {
            let digest = self.outbox.state().digest;
            if compact_revision > began_with || open().await?.digest_through(reached).await? != digest {
                let reason = "the source was compacted or restored since the interrupted initial copy began";
                return Err(Interruption::Diverged(reason.to_string()));
            }
        }
        let mut history = open().await?;
        // The users come first, so that they guard every key.
        self.outbox.push(&ReplicatedChanges {
            accounts: vec![metadata.accounts],
            copy_compact_revision: compact_revision,
            ..Default::default()
        })?;
        self.copy_compact_revision.set(compact_revision);
        loop {
            history.report(progress);
            let revisions;
            (revisions, history) = history.next().await?;
            if revisions.is_empty() {
                break;
            }
            self.outbox.wait_for_capacity().await;
            let mut new = revisions.iter().filter(|changes| changes.revision > reached);
            new.try_for_each(|changes| self.push(changes))?;
        }
        let (mut leases, mut ttls) = (self.leases.borrow_mut(), metadata.leases);
        let (known, alive) = (leases.ids(), HashSet::from_iter(ttls.iter().map(|(id, _)| *id)));
        // The snapshot has the TTLs of the leases that its records name.
        leases.take_named();
        ttls.retain(|(id, _)| leases.needs_ttl(*id, prefixes.is_empty()));
        self.outbox.push(&ReplicatedChanges {
            revision: history.revision.max(reached),
            leases: leases.update(&known, &alive, ttls),
            compact_revision,
            completes_copy: true,
            ..Default::default()
        })?;
        self.is_copying.set(false);
        Ok(())
    }
}

/// A client of one member that has applied everything that was acknowledged before this call.
async fn current_member<C: Connection>(cluster: &C) -> Result<C> {
    let attempts = cluster.endpoints().into_iter().map(|endpoint| {
        Box::pin(async move {
            let member = cluster.with_endpoint(&endpoint)?;
            match identify(&member).await {
                Err(Error::Client(error)) if error.reason() == Some(Reason::StandbyCopying) => Ok(member),
                result => result.map(|_| member),
            }
        })
    });
    Ok(futures_util::future::select_ok(attempts).await?.0)
}
