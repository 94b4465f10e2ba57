//! `dump-logs`: whose log a directory holds, and its entries, a line for each.

use crate::directory::{self, Directory, Use};
use crate::{log, output};
use prost::Message;
use raft::eraftpb::{ConfChange, ConfChangeType};
use ringd::proto::etcdserverpb::InternalRaftRequest;
use ringd::wal::Entry;
use std::error::Error;
use std::time::Duration;

#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    directory: directory::Flags,
    /// The first entry to print
    #[arg(long, value_name = "INDEX", default_value_t = 0, value_parser = crate::arguments::unsigned)]
    from: u64,
}

pub fn run(arguments: &Arguments, timeout: Duration) -> Result<(), Box<dyn Error>> {
    let directory = Directory::take(&arguments.directory, Use::Reading, timeout)?;
    let log = log::read(&directory.wal)?;
    let (owner, state) = (log.metadata, log.hard_state);
    output::print(&format!(
        "member {:x} of cluster {:x}\nterm {}, vote {:x}, committed up to {}\n",
        owner.node_id, owner.cluster_id, state.term, state.vote, state.commit
    ))?;
    for snapshot in &log.snapshots {
        output::print(&format!("snapshot at {}, term {}\n", snapshot.index, snapshot.term))?;
    }
    for entry in log.entries.iter().filter(|entry| entry.index >= arguments.from) {
        output::print(&format!("{}\tterm {}\t{}\n", entry.index, entry.term, describe(entry)))?;
    }
    Ok(())
}

fn describe(entry: &Entry) -> String {
    if entry.data.is_empty() {
        return "a new leader".to_string();
    }
    let described = match entry.kind {
        0 => InternalRaftRequest::decode(entry.data.clone())
            .ok()
            .and_then(|request| of_request(&request)),
        1 => ConfChange::decode(entry.data.clone())
            .ok()
            .map(|change| of_change(&change)),
        _ => None,
    };
    described.unwrap_or_else(|| format!("kind {}: {}", entry.kind, entry.data.escape_ascii()))
}

fn of_change(change: &ConfChange) -> String {
    let kind =
        ConfChangeType::try_from(change.change_type).map_or("unknown change".to_string(), |kind| format!("{kind:?}"));
    format!("{kind} {:x}\t{}", change.node_id, change.context.escape_ascii())
}

/// The request in a proposal: its name, and what it says unless that is about who may do what.
fn of_request(request: &InternalRaftRequest) -> Option<String> {
    macro_rules! name {
        ($($open:ident)*; $($closed:ident)*) => {
            [
                $(request.$open.as_ref().map(|it| format!("{}\t{it:?}", stringify!($open))),)*
                $(request.$closed.as_ref().map(|_| stringify!($closed).to_string()),)*
            ]
        };
    }
    let named = name!(
        put delete_range txn range compaction lease_grant lease_revoke lease_checkpoint alarm cluster_version_set
        cluster_member_attr_set downgrade_info_set downgrade_version_test;
        auth_enable auth_disable authenticate auth_status auth_user_add auth_user_delete auth_user_get
        auth_user_change_password auth_user_grant_role auth_user_revoke_role auth_user_list auth_role_list auth_role_add
        auth_role_delete auth_role_get auth_role_grant_permission auth_role_revoke_permission
    );
    named.into_iter().flatten().next()
}
