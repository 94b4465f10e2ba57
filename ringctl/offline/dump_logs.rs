//! `dump-logs`: prints the WAL's metadata and hard state, then one line per entry.

use super::output;
use raft::eraftpb::{ConfChange, ConfChangeType};
use ringctl_data_files::directory::{self, LockMode, LockedDataDirectory};
use ringctl_data_files::log;
use ringd_proto::delta::DeltaEntry;
use ringd_proto::depth;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_proto::etcdserverpb::request_op::Request;
use ringd_state_machine::state::delta::DeltaDecoder;
use ringd_state_machine::state::legacy::V2Request;
use ringd_state_machine::state_table::Operation;
use ringd_storage::wal::Entry;
use ringd_wire_format::bounded;
use std::error::Error;
use std::time::Duration;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    directory: directory::DataDirFlags,
    /// Index of the first entry to print
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    from: u64,
}

pub(super) fn run(arguments: &Arguments, timeout: Duration) -> Result<(), Box<dyn Error>> {
    let directory =
        LockedDataDirectory::open_for_wal(&arguments.directory, Operation::ReadWal, LockMode::Shared, timeout)?;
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
        0 if entry.is_delta() => describe_delta(&entry.data),
        0 => describe_v2_request(&entry.data).or_else(|| describe_request(&request_of(&entry.data)?)),
        1 => bounded::decode::<ConfChange>(entry.data.clone())
            .ok()
            .map(|change| describe_conf_change(&change)),
        _ => None,
    };
    described.unwrap_or_else(|| format!("kind {}: {}", entry.kind, entry.data.escape_ascii()))
}

fn request_of(data: &bytes::Bytes) -> Option<InternalRaftRequest> {
    let mut request = InternalRaftRequest::default();
    depth::decode_proposal(data, &mut request).ok().map(|()| request)
}

/// The request, and the sizes. A value with a base is left out, because the base may be compacted.
fn describe_delta(data: &[u8]) -> Option<String> {
    let delta = DeltaEntry::parse(data)?;
    let mut request = request_of(&DeltaDecoder::default().expand(&delta, None).ok()?)?;
    let mut note = format!(
        "delta: a value of {} bytes in {}",
        delta.value_length,
        delta.blocks.len()
    );
    if delta.base_revision != 0 {
        note += &format!(", against revision {}, not shown", delta.base_revision);
        if let Some(Request::RequestPut(put)) = &mut request.txn.as_mut()?.success.first_mut()?.request {
            put.value.clear();
        }
    }
    Some(format!("{}\t{note}", describe_request(&request)?))
}

/// The method and path. The value is left out, because it can be a v2 user with its password hash.
fn describe_v2_request(entry: &[u8]) -> Option<String> {
    let V2Request { method, path, .. } = V2Request::decode(entry)?;
    Some(format!("v2 {}\t{}", method.escape_ascii(), path.escape_ascii()))
}

fn describe_conf_change(change: &ConfChange) -> String {
    let kind =
        ConfChangeType::try_from(change.change_type).map_or("unknown change".to_string(), |kind| format!("{kind:?}"));
    format!("{kind} {:x}\t{}", change.node_id, change.context.escape_ascii())
}

/// The request's type and contents. For auth requests only the type is printed.
fn describe_request(request: &InternalRaftRequest) -> Option<String> {
    macro_rules! name {
        ($($printed:ident)*; $($redacted:ident)*) => {
            [
                $(request.$printed.as_ref().map(|it| format!("{}\t{it:?}", stringify!($printed))),)*
                $(request.$redacted.as_ref().map(|_| stringify!($redacted).to_string()),)*
            ]
        };
    }
    if let Some(standby) = &request.standby {
        // A batch can have password hashes.
        let batch = standby
            .append
            .as_ref()
            .map(|batch| (batch.epoch, batch.sequence, batch.changes.len()));
        return Some(match batch {
            Some((epoch, number, bytes)) => format!("standby\tbatch {number} of epoch {epoch}, {bytes} bytes"),
            None => format!("standby\t{standby:?}"),
        });
    }
    let named = name!(
        prefix_quota lineage put delete_range txn range compaction lease_grant lease_revoke lease_checkpoint alarm
        cluster_version_set cluster_member_attr_set downgrade_info_set downgrade_version_test;
        auth_enable auth_disable authenticate auth_status auth_user_add auth_user_delete auth_user_get
        auth_user_change_password auth_user_grant_role auth_user_revoke_role auth_user_list auth_role_list auth_role_add
        auth_role_delete auth_role_get auth_role_grant_permission auth_role_revoke_permission
    );
    named.into_iter().flatten().next()
}
