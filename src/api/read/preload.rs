//! Loads the page file into memory (the resident page set) after startup, while requests are being served.

use crate::core::ReadPath;
use crate::core::reads::store::MvccStoreHandle;
use ringd_reactor::serve::{self, PageFileReader};
use ringd_storage::pages::PagePreloadProgress;
use std::sync::Arc;
use std::time::Instant;

/// Reads in flight while pages are preloaded into memory after startup. They share the disk with the WAL.
const PRELOAD_READS: usize = 4;

/// Starts preloading the current store's pages into memory. Only one serve core of a member does this.
pub(crate) fn spawn(reads: &ReadPath) {
    serve::spawn(run(reads.store.clone()));
}

/// Preloads pages until the in-memory resident page set is full or has the whole store. A read error ends the preload:
/// client requests report their own read errors.
async fn run(store: Arc<MvccStoreHandle>) {
    let file = PageFileReader::new(store.file());
    let started_at = Instant::now();
    let mut preload = PagePreloadProgress::default();
    let mut bytes = 0;
    // Stop once a raft snapshot has replaced the store, so that two stores do not fill memory at the same time.
    while store.successor().is_none() {
        let root = store.index().pin().view().pages.clone();
        let Some(reads) = preload.step(&root) else { break };
        for reads in reads.chunks(PRELOAD_READS) {
            let results = serve::join(reads.iter().map(|read| file.read(read.offset(), read.length()))).await;
            for (read, result) in reads.iter().zip(results) {
                let (buffer, length) = match result {
                    Ok(result) => result,
                    Err(error) => return tracing::warn!("stopped preloading the page file into memory: {error}"),
                };
                if let Some(corrupt) = preload.insert(&root, read, &buffer[..length]) {
                    serve::report_corruption(&file, &corrupt);
                }
                bytes += length;
            }
        }
        serve::next_iteration().await;
    }
    if bytes > 0 {
        tracing::info!(bytes, took = ?started_at.elapsed(), "preloaded database pages into memory");
    }
}
