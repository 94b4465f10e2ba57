//! Evicts stale versions from a thread's page cache, so that it grows with the keys read and not with their history.

use crate::api::core::ApiCore;
use crate::limits::pages::{EVICTION_PAUSE_MAX, EVICTION_PAUSE_MIN, EVICTION_PERIOD, EVICTION_RELEASE_BYTES};
use crate::mvcc::index::PinnedIndex;
use crate::mvcc::revision::Revision;
use crate::mvcc::view::View;
use crate::net::Connections;
use crate::pages::prefetch::PREFETCH_BATCH;
use crate::pages::{KeyVersionHeader, StaleKeyVersionEvictor};
use crate::reactor::{allocator, serve};
use std::array;
use std::time::Instant;

/// Evicts stale versions from this thread's page cache until shutdown. Eviction steps follow quickly while they free
/// memory, and back off exponentially otherwise.
pub async fn run(connections: Connections<ApiCore>) {
    let (mut evictor, mut pause) = (StaleKeyVersionEvictor::default(), EVICTION_PAUSE_MAX);
    let (mut period_start, mut peak_bytes) = (Instant::now(), 0);
    loop {
        serve::sleep(pause).await;
        let is_productive = connections.with(|core, _| {
            let (keys, mut cache) = (core.reads.index.pin(), core.reads.pages.cache());
            if period_start.elapsed() >= EVICTION_PERIOD {
                period_start = Instant::now();
                core.reads.horizon.next_period(keys.view().revision);
                cache.next_period();
                release_memory_if_shrunk(cache.usage().bytes, &mut peak_bytes);
            }
            let liveness = |heads: &[KeyVersionHeader<'_>]| are_live(heads, &keys, core.reads.horizon.revision());
            evictor.step(&mut cache, liveness)
        });
        pause = if is_productive {
            EVICTION_PAUSE_MIN
        } else {
            EVICTION_PAUSE_MAX.min(2 * pause)
        };
    }
}

/// Returns memory to the OS if the page cache has shrunk. `peak_bytes` is the cache's largest size since memory was
/// last returned.
fn release_memory_if_shrunk(bytes: usize, peak_bytes: &mut usize) {
    *peak_bytes = bytes.max(*peak_bytes);
    if *peak_bytes >= bytes + EVICTION_RELEASE_BYTES {
        allocator::trim();
        *peak_bytes = bytes;
    }
}

/// Which of these key versions are visible to a read at revision `horizon` or later.
fn are_live(heads: &[KeyVersionHeader<'_>], keys: &PinnedIndex<'_, View>, horizon: i64) -> [bool; PREFETCH_BATCH] {
    let horizon = horizon.max(keys.view().compact_revision).min(keys.view().revision);
    let names: [&[u8]; PREFETCH_BATCH] = array::from_fn(|at| heads.get(at).map_or(&[][..], |head| head.key));
    let visible = keys.get_all(&names[..heads.len()], horizon);
    array::from_fn(|at| {
        heads.get(at).is_some_and(|KeyVersionHeader { id, .. }| {
            id.main > horizon || visible[at].is_some_and(|meta| meta.revision == Revision::new(id.main, id.sub))
        })
    })
}
