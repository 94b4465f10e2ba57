//! Polls the source for its revision, users, leases and compactions.

use super::Replicator;
use crate::Result;
use crate::limits::{POLL_INTERVAL, STANDBY_POLL_INTERVAL};
use crate::run::cluster::Member;
use crate::run::connection::Connection;
use crate::run::journal::Interruption;
use crate::run::reader::poll;
use crate::standby::copy::read_accounts;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringd_client::proto::admin::ReplicatedChanges;
use std::collections::{BTreeSet, HashSet};
use std::convert::Infallible;
use tokio::time::{Instant, sleep_until};

/// The number of concurrent lookups of lease TTLs by the replicator, whose source may be far away.
const LEASE_LOOKUPS_REMOTE: usize = 128;

impl<C: Connection> Replicator<'_, C> {
    pub(super) async fn measure_lag(&self, member: &dyn Member) -> Result<Infallible, Interruption> {
        let mut compact_revision = 0;
        loop {
            let started = Instant::now();
            let is_own = |id| self.identity.owns(id);
            self.outbox
                .metrics
                .fences
                .poll(member, &self.initial.prefixes, is_own)
                .await?;
            let status = member.status(compact_revision).await?;
            compact_revision = status.compact_revision;
            self.outbox.note_compaction(compact_revision);
            self.outbox.note_moment(started, status.revision)?;
            sleep_until(started + STANDBY_POLL_INTERVAL).await;
        }
    }

    /// Polls for what a watch does not show: users, fences, quotas, leases and compactions.
    pub(super) async fn poll_repeatedly(&self, member: &dyn Member, client: &C) -> Result<Infallible, Interruption> {
        let (mut auth, mut compact_revision) = (None, 0);
        loop {
            let round = self.begun_round.get() + 1;
            self.begun_round.set(round);
            let first = poll(member, compact_revision).await?;
            if auth != Some(first.auth) {
                self.outbox.push(&ReplicatedChanges {
                    accounts: vec![read_accounts(member, client, first.auth.has_had_users()).await?],
                    ..Default::default()
                })?;
                auth = Some(first.auth);
            }
            self.copy_rules(client).await?;
            self.outbox
                .wait_until(|state| state.revision >= first.status.revision)
                .await;
            let known = self.leases.borrow().ids();
            let alive = HashSet::from_iter(member.leases().await?);
            let due = self
                .leases
                .borrow_mut()
                .take_due(&alive, self.initial.prefixes.is_empty());
            let ttls = look_up_leases(member, due).await?;
            // A lease ends after its keys are deleted, and a compaction follows its revision.
            let last = member.status(first.status.compact_revision).await?;
            self.outbox.wait_until(|state| state.revision >= last.revision).await;
            let changes = ReplicatedChanges {
                leases: self.leases.borrow_mut().update(&known, &alive, ttls),
                compact_revision: last.compact_revision,
                ..Default::default()
            };
            if !changes.leases.is_empty() || compact_revision != last.compact_revision {
                self.outbox.push(&changes)?;
            }
            compact_revision = last.compact_revision;
            self.queued_round.set(round);
            self.outbox.changed.notify_waiters();
            self.follow_named_leases(member, round, first.started + POLL_INTERVAL)
                .await?;
        }
    }

    /// Until the round after `round` is wanted or due: sends the TTLs of the leases that records name, so that they
    /// reach the destination just after their keys.
    async fn follow_named_leases(&self, member: &dyn Member, round: u64, due: Instant) -> Result<()> {
        let mut next_lookup = Instant::now();
        while self.wanted_round.get() <= round {
            let named = async move {
                sleep_until(next_lookup).await;
                self.outbox.wait_until(|_| self.leases.borrow().has_named()).await;
            };
            tokio::select! {
                biased;
                () = sleep_until(due) => break,
                () = self.round_wanted.notified() => break,
                () = named => {}
            }
            next_lookup = Instant::now() + STANDBY_POLL_INTERVAL;
            let ids = self.leases.borrow_mut().take_named();
            let ttls = look_up_leases(member, ids).await?;
            let changes = ReplicatedChanges {
                leases: self.leases.borrow_mut().set_ttls(ttls),
                ..Default::default()
            };
            if !changes.leases.is_empty() {
                self.outbox.push(&changes)?;
            }
        }
        Ok(())
    }
}

async fn look_up_leases(member: &dyn Member, ids: BTreeSet<i64>) -> Result<Vec<(i64, i64)>> {
    let look_up = async |id: i64| member.granted_ttl(id).await.map(|ttl| (id, ttl));
    let lookups = stream::iter(ids).map(look_up).buffer_unordered(LEASE_LOOKUPS_REMOTE);
    lookups.try_collect().await
}
