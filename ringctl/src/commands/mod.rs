//! The online commands, for a running cluster. `parse` reads the command line, and each other file has one group of
//! commands. The largest are crates of their own: `doctor`, `ui`, `trial` and `replay`.
//!
//! In the command tree, a variant's comment is its help text, and `override_usage` is the syntax of its operands.

mod auth;
mod backup;
mod check;
mod concurrency;
mod diff;
mod endpoint;
mod entry;
mod extension;
mod history;
mod kv;
mod lease;
mod ls;
mod maintenance;
mod member;
mod mirror;
mod overwrite;
mod own_flags;
mod parse;
mod pitfalls;
mod prune;
mod quota;
mod reclaim;
mod replace;
mod revert;
mod role;
mod snapshot;
mod standby;
mod top;
mod txn;
mod usage;
mod user;
mod watch;
mod words;

pub(crate) use entry::main;
pub(crate) use parse::{command_tree, etcdctl_command_tree, find_subcommand};

use ringctl_online::failure::{DEADLINE_EXCEEDED, Failure, Result};
use ringctl_online::invocation::Invocation;
use ringd_client::Bytes;
use std::time::Duration;

/// The smallest key, and the range end that means "no upper bound".
const ZERO_KEY: Bytes = Bytes::from_static(b"\0");

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Gets a key or a range of keys
    #[command(override_usage = "<key> [range_end]")]
    Get(kv::GetCommand),
    /// Puts a key
    ///
    /// Without a value, reads it from standard input. Put -- before a key or value that starts with a dash.
    #[command(override_usage = "<key> [value]")]
    Put(kv::Put),
    /// Deletes a key or a range of keys
    #[command(override_usage = "<key> [range_end]")]
    Del(kv::Del),
    /// Runs a transaction from standard input
    ///
    /// The input has three sections, each ended by one empty line: the comparisons, the requests to run if all of them
    /// hold, and the requests to run otherwise. Each line has one comparison, or one get, put or del. For example:
    ///
    ///   mod("key") > "0"
    ///
    ///   put key "new value"
    ///
    ///   get key
    #[command(verbatim_doc_comment)]
    Txn(txn::Txn),
    /// Discards the history before a revision
    #[command(override_usage = "<revision>")]
    Compaction(kv::Compaction),
    /// Lists or clears alarms
    #[command(subcommand)]
    Alarm(maintenance::Alarm),
    /// Defragments the storage of members
    Defrag(endpoint::Defrag),
    /// Reports the health, status or hash of members
    Endpoint(endpoint::Endpoint),
    /// Transfers the leadership to another member
    #[command(override_usage = "<member ID>")]
    MoveLeader,
    /// Prints the changes to a key or a range of keys, and optionally runs a command for each
    #[command(override_usage = "[key] [range_end] [-- command arguments...]")]
    Watch(watch::Watch),
    /// Manages leases
    #[command(subcommand)]
    Lease(lease::Lease),
    /// Manages the membership
    #[command(subcommand)]
    Member(member::Member),
    /// Manages backups
    #[command(subcommand)]
    Snapshot(snapshot::Snapshot),
    /// Copies keys to another cluster, and keeps them up to date
    #[command(override_usage = "<destination endpoint>")]
    MakeMirror(mirror::MakeMirror),
    /// Holds a named lock until interrupted, or while a command runs
    #[command(override_usage = "<name> [command arguments...]")]
    Lock(concurrency::Lock),
    /// Campaigns in a named election, or observes it
    #[command(override_usage = "<name> [proposal]")]
    Elect(concurrency::Elect),
    /// Enables or disables authentication
    #[command(subcommand)]
    Auth(auth::Auth),
    /// Manages users
    #[command(subcommand)]
    User(user::User),
    /// Manages roles and their permissions
    #[command(subcommand)]
    Role(role::Role),
    /// Tests the cluster with a write load
    #[command(subcommand)]
    Check(check::Check),
    /// Manages a downgrade of the cluster version
    #[command(subcommand)]
    Downgrade(maintenance::Downgrade),
    #[command(flatten)]
    Extension(extension::RingdOnlyCommand),
}

impl Command {
    async fn run(&self, invocation: &Invocation) -> Result {
        match self {
            Command::Get(command) => command.run(invocation).await,
            Command::Put(command) => command.run(invocation).await,
            Command::Del(command) => command.run(invocation).await,
            Command::Txn(command) => command.run(invocation).await,
            Command::Compaction(command) => command.run(invocation).await,
            Command::Alarm(command) => command.run(invocation).await,
            Command::Defrag(command) => command.run(invocation).await,
            Command::Endpoint(command) => command.run(invocation).await,
            Command::MoveLeader => maintenance::move_leader(invocation).await,
            Command::Watch(command) => command.run(invocation).await,
            Command::Lease(command) => command.run(invocation).await,
            Command::Member(command) => command.run(invocation).await,
            Command::Snapshot(command) => command.run(invocation).await,
            Command::MakeMirror(command) => command.run(invocation).await,
            Command::Lock(command) => command.run(invocation).await,
            Command::Elect(command) => command.run(invocation).await,
            Command::Auth(command) => command.run(invocation).await,
            Command::User(command) => command.run(invocation).await,
            Command::Role(command) => command.run(invocation).await,
            Command::Check(command) => command.run(invocation).await,
            Command::Downgrade(command) => command.run(invocation).await,
            Command::Extension(command) => command.run(invocation).await,
        }
    }
}

/// Limits work that the client's timeout does not cover, such as reading a stream.
async fn within<T>(timeout: Option<Duration>, work: impl Future<Output = Result<T>>) -> Result<T> {
    let Some(timeout) = timeout else {
        return work.await;
    };
    let result = tokio::time::timeout(timeout, work).await;
    result.unwrap_or_else(|_| Err(Failure::error(DEADLINE_EXCEEDED)))
}
