//! Measures the volumes' free space for the log core, which must not wait for a file system itself.

use crate::api::core::CoreHandle;
use ringd_engine::limits::LARGE_WRITE_BYTES;
use ringd_engine::log_core::mailbox::messages::Request;
use ringd_runtime::reactor::serve;
use std::time::Duration;

const MEASUREMENT_INTERVAL: Duration = Duration::from_millis(100);
/// The free space is reported once it holds fewer than this many of the largest writes. So the peers, which poll it
/// only from then on, know it before it limits a write.
const REPORTED_WRITES_MAX: u64 = 4;

/// Reports the free space until shutdown. Ends at once if `--max-request-bytes` allows no large write.
pub(crate) async fn monitor(core: CoreHandle) {
    let request_bytes = core.settings(|settings| settings.requests.max_bytes);
    if request_bytes <= LARGE_WRITE_BYTES {
        return;
    }
    let ample_bytes = REPORTED_WRITES_MAX.saturating_mul(request_bytes as u64);
    let mut periodic = serve::Periodic::new(MEASUREMENT_INTERVAL);
    let mut reported = None;
    while !core.is_stopping() {
        let files = core.settings(|settings| settings.diagnostics.files.clone());
        let measured = serve::run_long(move || files.free_write_bytes()).await;
        let write_bytes = measured.filter(|&bytes| bytes < ample_bytes);
        if std::mem::replace(&mut reported, write_bytes) != write_bytes {
            core.post(Request::FreeSpace { write_bytes });
        }
        periodic.tick().await;
    }
}
