//! The voters' hashes at one revision. Learners refuse the call.
//!
//! etcd applies no write while it hashes its store, so it is asked only on request, and otherwise `contents` reads its
//! keys. It does remember the hashes of its last compactions, but nothing shows beforehand whether it has one, and
//! without it the same call scans.

use super::cluster_probe::ClusterProbe;
use super::contents;
use super::limits::HASH_ATTEMPTS;
use super::probe::{Fact, Probe, Unknown, by};
use futures_util::future::join_all;
use ringd_client::proto::{HashKvRequest, HashKvResponse, RangeRequest, StatusRequest};
use ringd_client::{Bytes, Reason};
use std::collections::BTreeMap;
use tokio::sync::Mutex;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct Hashes {
    pub revision: i64,
    pub by_member: BTreeMap<u64, Fact<u32>>,
    /// The members that lack revisions which another has, each with both revisions.
    pub incomplete: BTreeMap<u64, (i64, i64)>,
}

impl Hashes {
    pub(super) async fn fetch(cluster_probe: &ClusterProbe, scans_etcd: bool, deadline: Instant) -> Hashes {
        let mut hashes = Hashes::default();
        let mut probes = Vec::new();
        for probe in cluster_probe.voters().filter_map(|member| member.probe.as_ref().ok()) {
            match &probe.status {
                Ok(_) => probes.push(probe),
                Err(cause) => drop(hashes.by_member.insert(probe.id, Err(cause.clone()))),
            }
        }
        if probes.len() < 2 {
            return hashes;
        }
        hashes.find_incomplete(&probes, deadline).await;
        let asks_members = scans_etcd || probes.iter().all(|probe| probe.is_ringd());
        // A difference must show twice, because a compaction in progress can change etcd's hash.
        let mut has_differed = false;
        for attempt in 0..HASH_ATTEMPTS {
            if asks_members {
                hashes.attempt(&probes, attempt % 2 == 1, deadline).await;
            } else {
                hashes.compare_contents(&probes, deadline).await;
            }
            let known = hashes.by_member.values().flatten().count();
            let differs = hashes.differ();
            if (known == probes.len() && (!differs || has_differed || !asks_members)) || Instant::now() >= deadline {
                break;
            }
            has_differed |= differs;
        }
        hashes
    }

    /// Hashes cover only the revisions that all members have, so they miss a member that has lost the latest writes.
    /// After a linearizable read, a member must have every revision that any member had before.
    async fn find_incomplete(&mut self, probes: &[&Probe], deadline: Instant) {
        let soon = deadline - deadline.saturating_duration_since(Instant::now()) * 3 / 4;
        let highest = revisions(probes, soon).await.into_iter().max().unwrap_or(0);
        let confirmed = probes.iter().filter(|probe| probe.confirmation.is_ok());
        let reads = confirmed.map(|probe| async move {
            let (contact, client) = (&probe.contact, &probe.contact.client);
            by(soon, contact.read(client, true)).await.ok()?;
            let revision = by(soon, client.call(StatusRequest {})).await.ok()?.header?.revision;
            (revision < highest).then_some((probe.id, (revision, highest)))
        });
        self.incomplete = join_all(reads).await.into_iter().flatten().collect();
    }

    async fn compare_contents(&mut self, probes: &[&Probe], deadline: Instant) {
        let soon = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
        // Revision 0 would read each page at another revision.
        let revision = revisions(probes, soon).await.into_iter().min().unwrap_or(1);
        let hashes = contents::hash(probes, revision, deadline).await;
        // What an earlier attempt found is worth more than a timeout.
        if Instant::now() < deadline || self.by_member.values().flatten().count() < 2 {
            self.revision = revision;
            self.by_member.extend(probes.iter().map(|probe| probe.id).zip(hashes));
        }
    }

    /// The revision of the last compaction is refused by etcd 3.5, and has another hash after a restart. So if the
    /// members are idle, `prefers_current` asks for their current hashes.
    async fn attempt(&mut self, probes: &[&Probe], prefers_current: bool, deadline: Instant) {
        let soon = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
        let revisions = revisions(probes, soon).await;
        let lowest = revisions.iter().copied().min().unwrap_or(0);
        let is_idle = lowest == self.revision && revisions.iter().all(|revision| *revision == lowest);
        let revision = if prefers_current && is_idle { 0 } else { lowest };
        let responses = ask(probes, revision, deadline).await;
        // What an earlier attempt found is worth more than a timeout.
        if Instant::now() >= deadline && self.by_member.values().flatten().count() > 1 {
            return;
        }
        self.revision = lowest;
        let compacted = responses
            .iter()
            .flatten()
            .map(|response| response.compact_revision.max(0))
            .max();
        for (probe, response) in probes.iter().zip(responses) {
            let hash = response.and_then(|response| {
                let has_moved = revision == 0 && response.header.is_none_or(|header| header.revision != lowest);
                if has_moved || Some(response.compact_revision.max(0)) != compacted {
                    return Err(Unknown::new(
                        "its hash covers other revisions than the others'; try again",
                    ));
                }
                Ok(response.hash)
            });
            self.by_member.insert(probe.id, hash);
        }
        if revision > 1 && self.differ() {
            self.discard_uncompacted(probes, deadline).await;
        }
    }

    fn differ(&self) -> bool {
        let known = Vec::from_iter(self.by_member.values().flatten());
        known.windows(2).any(|pair| pair[0] != pair[1])
    }

    /// A member that has compacted at the revision responds with the hash of that compaction. If the revision has
    /// deleted the last key, that covers other records than the hash of a member which has not compacted yet.
    async fn discard_uncompacted(&mut self, probes: &[&Probe], deadline: Instant) {
        let earlier = RangeRequest {
            key: Bytes::from_static(b"\0"),
            revision: self.revision - 1,
            serializable: true,
            count_only: true,
            ..RangeRequest::default()
        };
        let clients = probes.iter().map(|probe| &probe.contact.client);
        let reads = join_all(clients.map(|client| by(deadline, client.call(earlier.clone())))).await;
        let mut failures = reads.iter().filter_map(|read| read.as_ref().err());
        if failures.any(|failure| failure.reason == Some(Reason::Compacted)) {
            for (probe, _) in probes.iter().zip(&reads).filter(|(_, read)| read.is_ok()) {
                let cause = Unknown::new("it has not applied the others' compaction yet; try again");
                self.by_member.insert(probe.id, Err(cause));
            }
        }
    }
}

/// The current revisions of the members that respond.
async fn revisions(probes: &[&Probe], deadline: Instant) -> Vec<i64> {
    let clients = probes.iter().map(|probe| &probe.contact.client);
    let statuses = join_all(clients.map(|client| by(deadline, client.call(StatusRequest {})))).await;
    let headers = statuses.into_iter().flatten().filter_map(|status| status.header);
    headers.map(|header| header.revision).collect()
}

/// etcd members take turns, so that the others keep serving their clients.
async fn ask(probes: &[&Probe], revision: i64, deadline: Instant) -> Vec<Fact<HashKvResponse>> {
    let turn = &Mutex::new(());
    let calls = probes.iter().map(|probe| async move {
        let _turn = if probe.is_ringd() {
            None
        } else {
            Some(turn.lock().await)
        };
        by(deadline, probe.contact.client.call(HashKvRequest { revision })).await
    });
    join_all(calls).await
}
