//! Streams changes from one member at a time: watches all keys, and polls for what a watch does not show.

use super::journal::{IncrementalBackupWriter, WatchInterruption};
use super::leases::LeasePoller;
use super::probe::{NonResumingWatch, PolledClusterStatus};
use super::session::FailureLog;
use crate::format::BackedUpAuthStatus;
use crate::format::record::PutOrTombstone;
use crate::limits::{CALL_TIMEOUT, POLL_INTERVAL, RECONNECT_DELAY, STALL_TIMEOUT};
use crate::{Error, Result};
use prost::Message;
use ringd_client::Client;
use ringd_client::proto::event::EventType;
use ringd_client::proto::{AuthStatusRequest, Event, KeyValue, WatchCreateRequest};
use std::convert::Infallible;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

/// Backs up the cluster's changes until its history no longer continues the backup, and returns the reason.
pub async fn run(journal: &IncrementalBackupWriter<'_>) -> String {
    let (session, context) = (journal.session, journal.session.context);
    let mut leases = LeasePoller::default();
    // Rate-limit the two logs separately, so that connection errors cannot hide a rejection such as a wrong password.
    let (mut rejections, mut failures) = (FailureLog::default(), FailureLog::default());
    loop {
        let Err(interruption) = follow(journal, &mut leases).await;
        journal.seal();
        if session.state().auth.take().is_some() {
            (rejections, failures) = Default::default();
        }
        match interruption {
            WatchInterruption::Diverged(reason) => return reason,
            WatchInterruption::QueueFull => {
                warn!("the backup upload queue is full; closing the watch until the queue drains");
                session.wait_until(|state| state.queue.is_empty()).await;
            }
            WatchInterruption::Failed(error) => {
                let log = match error {
                    Error::Client(ringd_client::Error::Rejected(_)) => &mut rejections,
                    _ => &mut failures,
                };
                if log.is_due() {
                    warn!(%error, "failed to follow the cluster; trying the endpoints in turn");
                }
                context.metrics.cluster_up.set(0);
                context.metrics.cluster_errors.add(1);
                context.endpoint.set(context.endpoint.get() + 1);
                sleep(RECONNECT_DELAY).await;
            }
        }
    }
}

async fn follow(
    journal: &IncrementalBackupWriter<'_>,
    leases: &mut LeasePoller,
) -> Result<Infallible, WatchInterruption> {
    let client = journal.session.context.connect()?.with_timeout(CALL_TIMEOUT);
    let start = journal.connect(probe(journal, &client).await?)?;
    let watch = NonResumingWatch::open(&client, WatchCreateRequest::from_key([0]), start).await?;
    tokio::select! {
        result = receive(journal, watch) => result,
        result = poll(journal, &client, leases) => result,
    }
}

async fn probe(journal: &IncrementalBackupWriter<'_>, client: &Client) -> Result<PolledClusterStatus> {
    let probe = PolledClusterStatus::take(
        client,
        journal.session.context.now(),
        journal.position().compact_revision,
    );
    let timed_out = |_| Error::Cluster("timed out reading the compact revision".to_string());
    timeout(3 * CALL_TIMEOUT, probe).await.map_err(timed_out)?
}

/// Appends the watch's events to the open backup segment, in whole revisions only. A revision can span the fragments of
/// a watch response, but not two responses.
async fn receive(
    journal: &IncrementalBackupWriter<'_>,
    mut watch: NonResumingWatch,
) -> Result<Infallible, WatchInterruption> {
    let (mut revision, mut changes) = (0, Vec::new());
    loop {
        let was_behind = journal.is_behind();
        let response = match timeout(STALL_TIMEOUT, watch.next()).await {
            Ok(response) => response?,
            Err(_) if was_behind && journal.is_behind() => Err(Error::Cluster("the watch is stalled".to_string()))?,
            Err(_) => continue,
        };
        if response.compact_revision > 0 {
            // Reconnect; the check on reconnecting decides whether the compaction left a gap in the backup.
            let message = format!("the watch was compacted at revision {}", response.compact_revision);
            return Err(Error::Cluster(message).into());
        }
        for event in response.events {
            let (event_revision, change) = stored_change(event)?;
            if event_revision != revision && !changes.is_empty() {
                journal.append(revision, std::mem::take(&mut changes))?;
            }
            revision = event_revision;
            changes.push(change);
        }
        if !response.fragment && !changes.is_empty() {
            journal.append(revision, std::mem::take(&mut changes))?;
        }
        if journal.session.state().is_queue_full() {
            return Err(WatchInterruption::QueueFull);
        }
    }
}

/// An event's revision, and the event as etcd stores it. A stored tombstone has only its key.
fn stored_change(event: Event) -> Result<(i64, PutOrTombstone)> {
    let tombstone = event.r#type() == EventType::Delete;
    let pair = event
        .kv
        .ok_or_else(|| Error::Cluster("a watch event has no key".to_string()))?;
    let revision = pair.mod_revision;
    let stored = match tombstone {
        true => KeyValue {
            key: pair.key,
            ..Default::default()
        },
        false => pair,
    };
    let key_value = stored.encode_to_vec().into();
    Ok((revision, PutOrTombstone { tombstone, key_value }))
}

async fn poll(
    journal: &IncrementalBackupWriter<'_>,
    client: &Client,
    leases: &mut LeasePoller,
) -> Result<Infallible, WatchInterruption> {
    let (session, context) = (journal.session, journal.session.context);
    let interval = POLL_INTERVAL.min(context.options.flush_interval);
    let mut next_flush = Instant::now();
    loop {
        let (started, received) = (Instant::now(), journal.position().revision);
        journal.observe(probe(journal, client).await?, received)?;
        if !journal.is_verified() {
            sleep(interval.min(RECONNECT_DELAY)).await;
            continue;
        }
        leases.poll(journal, client).await;
        if started + interval / 2 >= next_flush || session.state().wants_flush {
            next_flush = started + context.options.flush_interval;
            journal.seal();
            let status = client.call(AuthStatusRequest {}).await?;
            let auth = BackedUpAuthStatus {
                auth_enabled: status.enabled,
                auth_revision: status.auth_revision,
            };
            if session.state().auth.is_none() {
                info!(
                    endpoint = client.endpoints().concat(),
                    revision = received,
                    "backing up changes from a member"
                );
            }
            session.update(|state| state.auth = Some(auth));
            context.metrics.cluster_up.set(1);
        }
        if session.state().is_queue_full() {
            return Err(WatchInterruption::QueueFull);
        }
        tokio::time::sleep_until(started + interval).await;
    }
}
