//! Keeps the cluster version at that of the etcd whose data a member imported, so that a rollback to that etcd works.
//!
//! The leader, whether ringd or etcd, derives the cluster version from what members report on their peer URLs. A member
//! that was imported from etcd 3.5 or 3.6 therefore reports that version there, and its real one in an extra field.
//!
//! The operator ends the hold with `etcdctl downgrade cancel`, which needs no flag, no restart and no access to the
//! data directory. The member that handles the call proposes the new cluster version itself. That entry is the only
//! record of the decision: each held member drops its hold when it sees a higher cluster version, however late.

use crate::core::CoreHandle;
use crate::limits::VERSION_MONITOR_POLL_INTERVAL;
use crate::peers::task_context::PeerTaskContext;
use ringd_reactor::serve;
use ringd_state_machine::state::version::ClusterVersionCap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

/// Logs that the cluster version is held at the imported etcd's, waits until that hold ends, and then removes `marker`,
/// the file that records the import.
pub async fn run(core: CoreHandle, hold: Arc<ClusterVersionCap>, marker: PathBuf) {
    let cx = PeerTaskContext::new(&core);
    let version = hold.version.short();
    let mut is_logged = false;
    loop {
        if cx.is_stopping() {
            return;
        }
        if let Some(status) = cx.status().await {
            if hold.version_at(status.cluster_version.as_deref()).is_none() {
                break;
            }
            if !std::mem::replace(&mut is_logged, true) {
                tracing::info!(
                    "held-version" = version,
                    "keeping the cluster version at {version} so that etcd can replace this member; \
                     run `etcdctl downgrade cancel` to raise it"
                );
            }
        }
        serve::sleep(VERSION_MONITOR_POLL_INTERVAL).await;
    }
    let file = marker.clone();
    match serve::run_blocking(move || remove_durably(&file)).await {
        Ok(()) => tracing::info!(
            "held-version" = version,
            "no longer keeping the cluster version at {version} for a rollback to etcd"
        ),
        Err(error) => tracing::warn!(
            path = %marker.display(),
            %error,
            "failed to remove the marker file of the etcd data import; retrying at the next startup"
        ),
    }
}

fn remove_durably(file: &Path) -> io::Result<()> {
    fs::remove_file(file)?;
    file.parent()
        .map_or(Ok(()), |directory| fs::File::open(directory)?.sync_all())
}
