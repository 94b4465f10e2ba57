//! Native snapshots: a member fetches the page stream of a peer's checkpoint, and uses it as its page file.
//!
//! | file | side | job |
//! |---|---|---|
//! | `messages` | both | the requests and their JSON |
//! | `offer` | leader | repeats the offer until it has an outcome |
//! | `routes` | both | validates the requests for `/raft/native` and the paths below it |
//! | `transfers` | both | starts a fetch for an offer, and finds the checkpoint for a peer's fetch |
//! | `fetch` | receiver | pulls the stream over as many connections as it takes, and has the log core write it |
//! | `page_request` | receiver | one of those connections |
//! | `source` | source | pins a checkpoint, and reads its pages |
//!
//! `fetch` and `source` depend neither on raft nor on who leads, so a repair uses them too.
//!
//! * **Sources.** A lagging member fetches from the leader, because raft replaces a leader that fails, and notices no
//!   other source's failure. A repair tries the peers that it trusts, the leader last (`peers::repair::snapshot`). A
//!   source writes a checkpoint if its last is too old.
//! * **Giving up.** A transfer ends when its source refuses, cannot be reached, or has failed for 10 s; a connection
//!   fails after 30 s of silence. Once a leader has another snapshot waiting, a second of silence is enough.
//! * **Resuming.** After a broken connection the receiver requests the rest. After a restart it first verifies
//!   `db.ringd.partial`, and keeps the valid part. The leader repeats its offer for 30 s without a response, and raft
//!   keeps the snapshot in flight meanwhile. Another checkpoint or source serves too, as long as its stream begins with
//!   the same pages. A partial file is deleted after a minute without a transfer.
//! * **Pacing.** `source` and `fetch` call `serve::pace` between steps, which pauses only on a member that is busy
//!   (`flow::background`). The transfer has no rate limit. To the receiver, a pause of the source is silence.
//! * **Disk space** is the source's size in use, and is allocated before the first byte.
//! * **The receiver declines** a snapshot of format 2 if it runs with `--value-compression=false`, one whose
//!   dictionaries exceed its share of the budget by more than a quarter, and one that fails verification. Then, or if
//!   the receiver cannot connect, the leader sends bbolt, which the receiver compresses by its own flags.
//!   A snapshot of format 1 is migrated after its installation.

pub(crate) mod fetch;
pub mod messages;
pub(super) mod offer;
pub(crate) mod page_request;
pub(crate) mod routes;
mod source;
pub(crate) mod transfers;
