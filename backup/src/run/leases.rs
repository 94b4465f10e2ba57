//! Polls the cluster's leases, because no watch reports grants and revocations.

use super::journal::IncrementalBackupWriter;
use crate::Result;
use crate::format::record::{Lease, LeaseChanges};
use crate::limits::{LEASE_LOOKUPS, LEASE_POLL_TIMEOUT};
use futures_util::{StreamExt, stream};
use ringd_client::Client;
use ringd_client::proto::{LeaseLeasesRequest, LeaseTimeToLiveRequest};
use std::collections::HashSet;
use tracing::debug;

#[derive(Default)]
pub struct LeasePoller {
    /// The leases whose creation this process has backed up, but not yet their expiry or revocation.
    recorded: HashSet<i64>,
    /// Whether this process has backed up a complete list of live leases, from which a restore infers the leases that
    /// ended before the process started.
    has_listed: bool,
}

impl LeasePoller {
    /// Records the lease changes since the last poll. A lookup that fails or takes too long is left to the next poll.
    pub async fn poll(&mut self, journal: &IncrementalBackupWriter<'_>, client: &Client) {
        // Update `self` only when the lease changes are recorded, because this future can be dropped at any `await`.
        let mut changes = LeaseChanges::default();
        let result = tokio::time::timeout(LEASE_POLL_TIMEOUT, self.collect(client, &mut changes)).await;
        if let Ok(Err(error)) = result {
            debug!(%error, "failed to poll the leases");
        }
        if changes == LeaseChanges::default() {
            return;
        }
        self.has_listed |= changes.is_complete;
        for id in &changes.ended {
            self.recorded.remove(id);
        }
        self.recorded.extend(changes.granted.iter().map(|lease| lease.id));
        journal.append_leases(changes);
    }

    async fn collect(&self, client: &Client, changes: &mut LeaseChanges) -> Result<()> {
        let listed = client.call(LeaseLeasesRequest {}).await?.leases;
        let alive: HashSet<i64> = listed.iter().map(|lease| lease.id).collect();
        changes.ended = self.recorded.difference(&alive).copied().collect();
        if !self.has_listed {
            (changes.is_complete, changes.alive) = (true, alive.iter().copied().collect());
        }
        let look_up = |id: &i64| client.call(LeaseTimeToLiveRequest { id: *id, keys: false });
        let mut lookups = stream::iter(alive.difference(&self.recorded))
            .map(look_up)
            .buffer_unordered(LEASE_LOOKUPS);
        while let Some(response) = lookups.next().await.transpose()? {
            if response.granted_ttl > 0 {
                changes.granted.push(Lease {
                    id: response.id,
                    ttl: response.granted_ttl,
                    remaining_ttl: 0,
                });
            }
        }
        Ok(())
    }
}
