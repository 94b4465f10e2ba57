//! Loads the page file into the resident set after startup, while the core serves.

use crate::api::core::ApiCore;
use crate::api::core::store::Store;
use crate::limits::pages::PRELOAD_READS;
use crate::pages::Preload;
use crate::reactor::serve::{self, PageFileReader};
use std::sync::Arc;
use std::time::Instant;

/// Starts the preload of the core's current store. One core of a member does this.
pub fn spawn(core: &ApiCore) {
    serve::spawn(run(core.reads.store.clone()));
}

/// Preloads pages until the resident set is full or has the whole store. A read error ends the preload: requests report
/// their own.
async fn run(store: Arc<Store>) {
    let (file, started_at) = (PageFileReader::new(store.file()), Instant::now());
    let (mut preload, mut bytes) = (Preload::default(), 0);
    // A store that a snapshot has replaced must not fill its resident set beside the new one.
    while store.successor().is_none() {
        let root = store.index().pin().view().pages.clone();
        let Some(reads) = preload.step(&root) else { break };
        for reads in reads.chunks(PRELOAD_READS) {
            let results = serve::join(reads.iter().map(|read| file.read(read.offset(), read.length()))).await;
            for (read, result) in reads.iter().zip(results) {
                let (buffer, length) = match result {
                    Ok(result) => result,
                    Err(error) => return tracing::warn!("stopped preloading the page file: {error}"),
                };
                preload.insert(&root, read, &buffer[..length]);
                bytes += length;
            }
        }
        serve::next_turn().await;
    }
    if bytes > 0 {
        tracing::info!(bytes, took = ?started_at.elapsed(), "preloaded the page file");
    }
}
