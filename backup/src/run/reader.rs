//! Reads a member's changes in whole revisions, and polls its status. The backup and the replicator share this.

use super::cluster::{Member, Watch};
use super::journal::{Change, Poll};
use crate::{Error, Result};
use ringd_client::proto::event::EventType;
use ringd_client::proto::{Event, WatchCreateRequest};
use std::collections::VecDeque;
use tokio::time::Instant;

/// A watch of all keys. A revision can span the fragments of a watch response, but not two responses.
pub(crate) struct RevisionReader {
    watch: Box<dyn Watch>,
    /// The unread events of the last response, and whether it was a fragment.
    events: VecDeque<Event>,
    is_fragment: bool,
    /// The changes of the revision that is being read.
    changes: Vec<Change>,
}

impl RevisionReader {
    pub(crate) async fn open(member: &dyn Member, start_revision: i64) -> Result<RevisionReader> {
        let request = WatchCreateRequest {
            start_revision,
            ..WatchCreateRequest::from_key([0])
        };
        Ok(RevisionReader {
            watch: member.watch(request).await?,
            events: VecDeque::new(),
            is_fragment: false,
            changes: Vec::new(),
        })
    }

    /// The next revision and its changes. If this future is dropped, nothing is lost.
    pub(crate) async fn next(&mut self) -> Result<(i64, Vec<Change>)> {
        loop {
            let current = self.changes.first().map(|change| change.pair.mod_revision);
            let is_complete = |revision: &i64| match self.events.front() {
                Some(event) => event.kv.as_ref().is_some_and(|pair| pair.mod_revision != *revision),
                None => !self.is_fragment,
            };
            if let Some(revision) = current.filter(is_complete) {
                return Ok((revision, std::mem::take(&mut self.changes)));
            }
            let Some(event) = self.events.pop_front() else {
                let response = self.watch.next().await?;
                if response.compact_revision > 0 {
                    // The caller reconnects, and its proof decides whether the compaction has left a gap.
                    return Err(compacted(response.compact_revision));
                }
                (self.events, self.is_fragment) = (response.events.into(), response.fragment);
                continue;
            };
            let is_delete = event.r#type() == EventType::Delete;
            let pair = (event.kv).ok_or_else(|| Error::Cluster("a watch event has no key".to_string()))?;
            self.changes.push(Change { is_delete, pair });
        }
    }
}

pub(crate) async fn poll(member: &dyn Member, compact_revision: i64) -> Result<Poll> {
    Ok(Poll {
        started: Instant::now(),
        status: member.status(compact_revision).await?,
        auth: member.auth_status().await?,
        received: Instant::now(),
    })
}

/// Runs `work`, but fails as soon as the member is gone. A call would go on reconnecting until its timeout.
pub(crate) async fn while_connected<T>(member: &dyn Member, work: impl Future<Output = T>) -> Result<T> {
    let mut idle = member.watch(WatchCreateRequest::key([0])).await?;
    tokio::select! {
        biased;
        error = closed(&mut *idle) => Err(error),
        result = work => Ok(result),
    }
}

/// Waits until a watch ends.
pub(crate) async fn closed(watch: &mut dyn Watch) -> Error {
    loop {
        match watch.next().await {
            Ok(response) if response.compact_revision > 0 => return compacted(response.compact_revision),
            Ok(_) => {}
            Err(error) => return error,
        }
    }
}

fn compacted(revision: i64) -> Error {
    Error::Cluster(format!("the watch was compacted at revision {revision}"))
}
