//! Says that a fence is dropped. Offline commands make new clusters, which take writes, and a fence that came back with
//! them would name a destination that may be gone.

use ringctl_data_files::database::Database;
use ringctl_output::stderr_line;
use ringd_keys::printable;
use ringd_proto::ringdpb::{Fence, StandbyState};
use ringd_state_machine::state::standby::{ClusterIdPrefix, StandbyTracker};

/// Warns of the role and the fences in a database. If they are unreadable, so is the database for its command.
pub(super) fn warn_of_database(database: &mut Database) {
    warn_of_state(&database.standby().unwrap_or_default());
}

pub(super) fn warn_of_state(state: &StandbyState) {
    if let Some(source) = &state.source {
        stderr_line!(
            "Warning: the data is from a standby of cluster {}, and that role is dropped: the restored cluster takes \
             writes. Give it clients only if the source is lost",
            ClusterIdPrefix::of(source.cluster_id)
        );
    }
    state.fences.iter().for_each(warn);
}

pub(super) fn warn(fence: &Fence) {
    // The fence of a restored member that has not started yet has moved no keys.
    if fence.destination_id == StandbyTracker::RECOVERY_DESTINATION {
        return;
    }
    let prefixes = Vec::from_iter(fence.prefixes.iter().map(|prefix| printable(prefix)));
    let keys = match &prefixes[..] {
        [] => "all keys".to_string(),
        _ => format!("the keys under {}", prefixes.join(", ")),
    };
    stderr_line!(
        "Warning: a switchover has moved {keys} to cluster {}, and the fence is dropped: the restored cluster takes \
         writes to them too. Give it clients only if that destination is lost",
        ClusterIdPrefix::of(fence.destination_id)
    );
}
