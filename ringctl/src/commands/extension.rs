//! The commands that etcdctl does not have. They exist only under the name `ringctl`, and must be spelled in full, so
//! that the abbreviations of etcdctl's commands keep their meaning.

use super::{backup, diff, history, ls, quota, reclaim, revert, standby, top, usage};
use ringctl_online::failure::Result;
use ringctl_online::invocation::Invocation;

#[derive(clap::Subcommand)]
pub(crate) enum RingdOnlyCommand {
    /// Shows all members, and how many more may fail
    ///
    /// Finds the members from one endpoint of ringd or etcd, and ends within 2 seconds unless --command-timeout is set.
    /// Exits with 0 if there is one cluster, with a quorum.
    Status,
    /// Reports what needs action, with the evidence and the cure
    ///
    /// Works on ringd and etcd, and changes no data. Exits with 1 if it has findings, and otherwise with 2 if a check
    /// could not run.
    Doctor(ringctl_doctor::Doctor),
    /// Shows what fills the database, by key prefix
    ///
    /// Reads a running member, or what --from names. A running etcd reports no sizes, so its values are read, with
    /// pauses. In the prefix, * matches within one level; quote it for the shell.
    #[command(override_usage = "[prefix]")]
    Usage(usage::PrefixUsageArgs),
    /// Shows the load on the members by key prefix, method and client, and who writes which keys
    Top(top::Top),
    /// Serves a read-only page for a cluster, a snapshot or a backup
    ///
    /// Listens on 127.0.0.1, and prints an address with a random token. The page has ringctl's permissions.
    Ui(ringctl_ui::Ui),
    /// Manages the quotas of key prefixes
    #[command(subcommand)]
    Quota(quota::Quota),
    /// Frees space: deletes the keys under a prefix, and discards the history of all keys
    #[command(override_usage = "<prefix>")]
    Reclaim(reclaim::Reclaim),
    /// Keeps a continuous backup, and restores from it to any point in time
    #[command(subcommand)]
    Backup(backup::Backup),
    /// Lists one level of the keys below a prefix, with counts
    ///
    /// In the prefix, * matches within one level; quote it for the shell.
    #[command(override_usage = "[prefix]")]
    Ls(ls::Ls),
    /// Lists the revisions of a key or a prefix
    ///
    /// Reads the cluster's history, or that of --from. A continuous backup also has the times. --to-revision or
    /// --to-time ends the list.
    #[command(override_usage = "<key>")]
    History(history::History),
    /// Lists the keys that were added, removed or changed from A to B
    ///
    /// Each of A and B is one of these, with @REVISION after it for an earlier state, or @TIME for a continuous backup:
    ///
    ///   cluster            the cluster at --endpoints
    ///   URL[,URL]          another cluster, at http://, https:// or unix:// URLs
    ///   member:ENDPOINT    one member's own data, even without a quorum
    ///   PATH or -          a snapshot, a stopped member's directory or a continuous backup
    ///   s3://BUCKET/PREFIX a continuous backup in a bucket; also az:// and gs://
    ///
    /// Exits with 0 if they are equal, 1 if they differ, and 2 after any failure.
    #[command(override_usage = "<A> <B>", verbatim_doc_comment)]
    Diff(Box<diff::Diff>),
    /// Puts keys back to an earlier revision or time, or brings back a Kubernetes namespace
    ///
    /// Shows the changes and asks first. A key that is written in the meantime is left as it is. With --from FILE,
    /// the default is the file's last revision.
    #[command(override_usage = "(--prefix <prefix> --to-revision <revision> | --namespace <name>)")]
    Revert(revert::Revert),
    /// Makes an empty cluster a standby of this one, and keeps it equal, with the same revisions
    ///
    /// The source at --endpoints may be ringd or etcd. The command runs until it is stopped or the destination is
    /// opened, retries if either cluster fails, and continues where an earlier one has stopped.
    #[command(override_usage = "(--to <endpoints> | --status)")]
    Replicate(standby::Replicate),
    /// Moves the writes from this cluster to its standby cluster, without losing any
    ///
    /// Compares the clusters, fences the source, waits for its last writes, and opens the destination. If it is
    /// interrupted, run it again, or with --undo.
    #[command(override_usage = "--to <endpoints>")]
    Switchover(standby::SwitchoverArgs),
    /// Opens a standby cluster whose source is lost, or a fenced cluster whose destination is
    ///
    /// Raises the revision and compacts the history, so that every client lists its keys again. To promote a learner,
    /// use `member promote`.
    Promote(standby::Promote),
    /// Checks that ringd computes what your etcd did, on its own requests
    ///
    /// Beside a running etcd 3.5 to 3.7, saves a snapshot, collects the WAL and saves another snapshot. Then applies
    /// the entries in between with ringd's state machine, and compares the results. Changes neither the cluster nor its
    /// directory. Exits with 0 if they are equal, 8 if they differ, and 9 if the trial is inconclusive.
    #[command(override_usage = "(--data-dir <directory> | --before <file> --after <file> --wal-dir <directory>)")]
    Trial(ringctl_trial::Trial),
    /// Measures ringd and etcd on the writes that `trial --keep` has captured
    ///
    /// Starts scratch members on this machine from the capture's first snapshot, and sends them the writes at rising
    /// speeds, until the p99 exceeds 100 ms. Writes to no other cluster. Exits with 9 if a run is void.
    #[command(override_usage = "<capture directory>")]
    Replay(ringctl_replay::ReplayCommand),
}

impl RingdOnlyCommand {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        match self {
            RingdOnlyCommand::Status => ringctl_doctor::status(invocation).await,
            RingdOnlyCommand::Doctor(command) => command.run(invocation).await,
            RingdOnlyCommand::Usage(command) => command.run(invocation).await,
            RingdOnlyCommand::Top(command) => command.run(invocation).await,
            RingdOnlyCommand::Ui(command) => command.run(invocation).await,
            RingdOnlyCommand::Quota(command) => command.run(invocation).await,
            RingdOnlyCommand::Reclaim(command) => command.run(invocation).await,
            RingdOnlyCommand::Backup(command) => command.run(invocation).await,
            RingdOnlyCommand::Ls(command) => command.run(invocation).await,
            RingdOnlyCommand::History(command) => command.run(invocation).await,
            RingdOnlyCommand::Diff(command) => command.run(invocation).await,
            RingdOnlyCommand::Revert(command) => command.run(invocation).await,
            RingdOnlyCommand::Replicate(command) => command.run(invocation).await,
            RingdOnlyCommand::Switchover(command) => command.run(invocation).await,
            RingdOnlyCommand::Promote(command) => command.run(invocation).await,
            RingdOnlyCommand::Trial(command) => command.run(invocation).await,
            RingdOnlyCommand::Replay(command) => command.run(invocation).await,
        }
    }
}
