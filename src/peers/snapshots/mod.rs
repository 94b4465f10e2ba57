//! Snapshots between members: sending them, receiving them, and handing them to the log core.
//!
//! # Problem
//!
//! A follower that lacks entries which the leader no longer has needs the leader's whole state. So does a new member,
//! and a member that repairs its page file. That state can be larger than memory, the peer can be etcd, and either side
//! can fail during the transfer. Meanwhile the serve core that runs this code must keep serving clients.
//!
//! There are two formats. A *native* snapshot consists of the live pages of one checkpoint. The receiver pulls it, and
//! can resume it. A *bbolt* snapshot is etcd's database. The leader pushes it in one request, and a ringd receiver
//! converts it into a page file. The leader sends bbolt only if the peer does not know native snapshots, or has just
//! declined one.
//!
//! # Invariants
//!
//! * A member receives one snapshot at a time, whatever its format and purpose (`SnapshotInstaller::begin_receiving`).
//! * The old state stays until the new page file is complete and durable under a temporary name, and the log core has
//!   decided to install it (safety rule 9). A failure or a crash before that leaves the member on its old state.
//! * The leader is told of success only after the new page file is durably renamed for installation, or if the receiver
//!   needs no snapshot, because it has the snapshot's entry in its log or has committed that entry.
//! * A native snapshot is verified page by page before it is written, and again before it is resumed (rule 37).
//! * A native snapshot contains the entry that the offer or the repair names. Raft keeps an offered snapshot in
//!   flight while its transfer can resume, so the leader keeps the entries after that one (rule 38), unless its disk is
//!   full or those entries exceed `SNAPSHOT_CATCHUP_BYTES_MAX`.
//! * Pages are served only to current members, and only from a checkpoint that the log core has handed out. The log
//!   core decides by rules 52 and 53 whether a member whose data is corrupt or in doubt may be a source.
//! * Memory does not grow with the snapshot. Writes and conversions run on helper threads, and sending is paced.
//!
//! # Phases
//!
//! 1. **Choose.** The leader's log core sends a `MsgSnap` with a pinned checkpoint. `send` asks the peer whether it
//!    knows native snapshots.
//! 2. **Transfer.** For a native snapshot, the leader repeats an offer. The first offer makes the receiver fetch the
//!    page stream from the leader, and each response reports the progress or the outcome. For bbolt, `send` posts the
//!    database while it is exported. A repair (`peers::repair::snapshot`) begins with the fetch, and has no offer.
//! 3. **Decide.** The receiver has a durable page file. `install` reports it to the log core, which responds that it
//!    installs the file, has the entry already, or refuses.
//! 4. **Stage.** `install` renames the file or deletes it, and reports the rename's result. The log core then starts
//!    again from the staged file, as it would after a crash.
//! 5. **Report.** The sender gets the outcome, and passes it to raft. After a failure it pauses first, because raft
//!    sends the next snapshot at once.
//!
//! # Files
//!
//! | file | side | job |
//! |---|---|---|
//! | `send` | leader | chooses the format, posts bbolt, and reports to raft |
//! | `bbolt_source`, `rate_limit` | leader | exports a checkpoint as etcd's database, at a limited rate |
//! | `bbolt_receive` | receiver | passes the database to helper threads, which write and convert it |
//! | `install` | receiver | admits one snapshot at a time; phases 3 and 4 |
//! | [`native`] | both | the offer, the page stream, and when a transfer resumes or gives up |
//!
//! The timeouts are in `limits::snapshots`, except for `SNAPSHOT_IO_TIMEOUT` in `limits::transport`, the log core's
//! `SNAPSHOT_ACCEPT_TIMEOUT`, and those that only one file uses. `peers::bridge` calls `send`, and sets the rate limit
//! of a bbolt snapshot. These parts lie in other layers:
//!
//! * The log core has whatever the simulation must run without sockets. `log_core::snapshots::receiver` writes,
//!   verifies, converts and renames the files, and `log_core::boot::installation` completes an installation. Raft
//!   decides when a snapshot is sent, and `log_core::checkpoint::retention` keeps the entries after it.
//! * The checks of a snapshot's contents are separate for each format, and end in `NativeReceiver::finish` and
//!   `SnapshotReceiver::finish`. A leader whose native snapshot fails such a check sends bbolt next.
//! * The checks against the member's state are in `log_core::health`, and do not read the file. `handle_snapshot`
//!   passes the facts about a leader's snapshot to `SnapshotInstall::decide`. A repair's fetch does not pass through
//!   `decide`, and is judged by `on_repair_fetched`.
//! * The formats belong to the storage: `pages::stream` and `bbolt`.
//! * `transport::driver::serve::snapshot` reads the start of etcd's request `/raft/snapshot`, because that is a part of
//!   rafthttp, which is tested against etcd without a log core.
//!
//! # Tests
//!
//! In `tests/blackbox/cluster`, `native_snapshots.rs` kills, freezes and disconnects real members during transfers,
//! `snapshots.rs` exchanges bbolt with etcd, and `peer_transport` runs `send` with a mock database. The simulation does
//! not run this folder. It runs the log core's parts with a model of the transfer
//! (`tests/sim/src/cluster/world/native.rs`). The unit tests of the checks are in
//! `log_core::snapshots::receiver::native::tests` and `log_core::core::tests::cluster::snapshots`.

mod bbolt_receive;
pub mod bbolt_source;
pub(super) mod install;
pub mod native;
mod rate_limit;
pub mod send;

use crate::limits::snapshots::SENDER_SILENCE_MAX;
use crate::transport::LocalFuture;
use bytes::Bytes;
use ringd_log_core::peer_protocol::messages::SnapshotRefusal;
use ringd_log_core::snapshots::receiver::SnapshotReceiveError;
use ringd_reactor::Doorbell;
use ringd_reactor::disk::{DiskOptions, ThreadPoolDisk};
use ringd_reactor::serve;
use std::io;

/// Why an incoming snapshot was not installed. The sender gets the text.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error("another snapshot is being received")]
    Busy,
    #[error("the sender is silent; turning to another")]
    SenderSilent,
    #[error(transparent)]
    Connection(io::Error),
    #[error("failed to set up disk I/O for a snapshot: {0}")]
    DiskSetup(io::Error),
    /// The database could not be written, or imported into a page file.
    #[error("{0}")]
    File(SnapshotReceiveError),
    /// The log core does not install the snapshot, for this reason.
    #[error("{0}")]
    Refused(SnapshotRefusal),
    /// The page file could not be durably renamed for its installation, for this reason.
    #[error("{0}")]
    NotStaged(String),
    #[error("timed out waiting for the log core to accept the snapshot")]
    DecisionTimedOut,
}

/// Produces the bytes of an outgoing snapshot, in parts.
pub trait SnapshotSource {
    /// The next part of the snapshot; `None` at its end.
    fn next_part(&mut self) -> LocalFuture<'_, io::Result<Option<Bytes>>>;
}

/// Awaits a step of a snapshot's sender. While the sender is silent, `gives_up` decides whether to wait any longer.
async fn await_sender<T>(step: impl Future<Output = T>, gives_up: &dyn Fn() -> bool) -> Result<T, ReceiveError> {
    let mut step = std::pin::pin!(step);
    loop {
        match serve::timeout(SENDER_SILENCE_MAX, step.as_mut()).await {
            Some(result) => return Ok(result),
            None if gives_up() => return Err(ReceiveError::SenderSilent),
            None => {}
        }
    }
}

/// A `Disk` for use on a blocking thread.
fn disk() -> Result<ThreadPoolDisk, ReceiveError> {
    let disk = Doorbell::new("snapshot").and_then(|doorbell| ThreadPoolDisk::new(DiskOptions::default(), &doorbell));
    disk.map_err(ReceiveError::DiskSetup)
}
