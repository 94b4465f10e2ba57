//! Simulates one apiserver's watch cache of one resource. After a restart or a canceled watch it does a paginated list,
//! and then watches again.

use super::{InFlightCallTag, Nanos};
use crate::audit::WatchDeliveryVerifier;
use crate::client::{Client, RpcMethod, ScannedResponse, requests};
use crate::resource::KubeResourceKind;
use std::io;

const PAGE_KEYS: u64 = 10_000;
const PROGRESS_INTERVAL: Nanos = 100_000_000;

/// A list's position. Revision 0 means that no page has arrived.
#[derive(Default)]
struct ListCursor {
    last_key: Vec<u8>,
    revision: i64,
    /// The number of keys that the list's remaining pages must return.
    remaining: u64,
}

enum ListWatchPhase {
    Listing(ListCursor),
    /// Watching from the revision after `listed`. The watch has caught up once it has delivered revision `newest`.
    Watching {
        listed: i64,
        newest: i64,
    },
}

#[derive(Clone, Copy, Default)]
pub struct WatchCacheCounters {
    pub listed_keys: u64,
    pub listed_bytes: u64,
    /// Lists that started over because a page failed, for example after a compaction of their revision.
    pub lists_failed: u64,
    pub watches_cancelled: u64,
    pub expired_events: u64,
}

pub struct WatchCache {
    resource: KubeResourceKind,
    apiserver: usize,
    state: ListWatchPhase,
    /// The HTTP/2 stream ID of the watch, or of the list request in flight.
    stream: Option<u32>,
    /// A watch's stream that is still to be reset.
    stale_stream: Option<u32>,
    progress_due: Nanos,
    pub counters: WatchCacheCounters,
}

impl WatchCache {
    /// Creates a cache that is current at `revision`.
    pub fn new(resource: KubeResourceKind, apiserver: usize, revision: i64) -> WatchCache {
        WatchCache {
            resource,
            apiserver,
            state: ListWatchPhase::Watching {
                listed: revision,
                newest: revision,
            },
            stream: None,
            stale_stream: None,
            progress_due: 0,
            counters: WatchCacheCounters::default(),
        }
    }

    /// Drops the watch and starts a list.
    pub fn restart(&mut self) {
        if !self.is_listing() {
            self.stale_stream = self.stream.take();
            self.state = ListWatchPhase::Listing(ListCursor::default());
        }
    }

    pub fn is_listing(&self) -> bool {
        matches!(self.state, ListWatchPhase::Listing(_))
    }

    pub fn has_caught_up(&self, audit: &WatchDeliveryVerifier) -> bool {
        let delivered = audit.delivered(self.resource, self.apiserver);
        matches!(self.state, ListWatchPhase::Watching { newest, .. } if delivered >= newest)
    }

    /// Sends the request that is due: for a page, a watch, or a progress notification.
    pub fn send(&mut self, clients: &mut [Client<InFlightCallTag>], now: Nanos) {
        let (index, prefix) = (self.resource.connection(self.apiserver), self.resource.prefix());
        let (client, tag) = (&mut clients[index], InFlightCallTag::WatchCache(index));
        if let Some(stream) = self.stale_stream.take() {
            client.cancel(stream);
        }
        match (&self.state, self.stream) {
            (ListWatchPhase::Listing(cursor), None) => {
                let key = if cursor.revision == 0 {
                    prefix
                } else {
                    &[&cursor.last_key[..], b"\0"].concat()
                };
                let request = |out: &mut Vec<u8>| requests::page(out, prefix, key, PAGE_KEYS, cursor.revision);
                self.stream = Some(client.call(RpcMethod::Range, tag, request));
            }
            (ListWatchPhase::Watching { listed, .. }, None) => {
                let request = |out: &mut Vec<u8>| requests::watch(out, prefix, listed + 1, false);
                self.stream = Some(client.call(RpcMethod::Watch, tag, request));
                self.progress_due = now + PROGRESS_INTERVAL;
            }
            (ListWatchPhase::Watching { .. }, Some(stream)) if now >= self.progress_due => {
                client.send(stream, requests::progress);
                self.progress_due = now + PROGRESS_INTERVAL;
            }
            _ => {}
        }
    }

    pub fn handle(
        &mut self,
        response: &mut ScannedResponse,
        audit: &mut WatchDeliveryVerifier,
        now: Nanos,
    ) -> io::Result<()> {
        if self.stale_stream.is_some() {
            return Ok(());
        }
        if self.is_listing() {
            return self.handle_page(response, audit, now);
        }
        for event in response.events.drain(..) {
            self.counters.expired_events += u64::from(event.deleted && self.resource == KubeResourceKind::Events);
            audit.received(self.resource, self.apiserver, &event, now)?;
        }
        audit.progressed(self.resource, self.apiserver, response.progress);
        if response.cancelled || response.error.is_some() {
            self.counters.watches_cancelled += 1;
            self.restart();
        }
        Ok(())
    }

    fn handle_page(
        &mut self,
        page: &mut ScannedResponse,
        audit: &mut WatchDeliveryVerifier,
        now: Nanos,
    ) -> io::Result<()> {
        self.stream = None;
        let ListWatchPhase::Listing(cursor) = &mut self.state else {
            return Ok(());
        };
        if page.error.is_some() {
            self.counters.lists_failed += 1;
            *cursor = ListCursor::default();
        }
        if page.refused || page.error.is_some() {
            return Ok(());
        }
        if cursor.revision == 0 {
            (cursor.revision, cursor.remaining) = (page.revision, page.count);
        }
        let expected = (cursor.remaining.min(PAGE_KEYS), cursor.remaining > PAGE_KEYS);
        if (page.rows, page.more) != expected || (page.rows > 0 && page.key <= cursor.last_key) {
            let (resource, remaining, rows) = (self.resource, cursor.remaining, page.rows);
            return Err(io::Error::other(format!(
                "list verification failed: a page of {resource:?} has {rows} of the remaining {remaining} keys, and \
                 ends with {}",
                page.key.escape_ascii()
            )));
        }
        cursor.remaining -= page.rows;
        cursor.last_key.clone_from(&page.key);
        self.counters.listed_keys += page.rows;
        self.counters.listed_bytes += page.value_bytes;
        if !page.more {
            audit.relisted(self.resource, self.apiserver, cursor.revision, now);
            self.state = ListWatchPhase::Watching {
                listed: cursor.revision,
                newest: page.revision,
            };
        }
        Ok(())
    }
}
