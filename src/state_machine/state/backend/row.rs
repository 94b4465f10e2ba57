//! Decodes and encodes the key-value pairs of etcd's backend.

use super::names;
use crate::limits::RESTORE_REVISION_MAX;
use crate::mvcc::revision::Revision;
use crate::state::lease;
use crate::state::members::{DowngradeInfo, Member, json, parse_version};
use prost::Message;
use ringd_proto::etcdserverpb::AlarmMember;
use ringd_proto::{authpb, leasepb};
use ringd_wire_format::bounded;
use serde::{Deserialize, Serialize};

/// raft's `ConfState` in etcd's JSON format, which the page store's commits also use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfState {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub voters: Vec<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub learners: Vec<u64>,
    /// The previous voters during joint consensus, which neither etcd nor ringd uses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub voters_outgoing: Vec<u64>,
    /// Voters that become learners when joint consensus ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub learners_next: Vec<u64>,
    /// Whether raft leaves joint consensus automatically.
    #[serde(default)]
    pub auto_leave: bool,
}

/// A decoded key-value pair of any bucket of etcd's database except `key`.
#[derive(Clone, Debug, PartialEq)]
pub enum Row {
    /// A lease.
    Lease(leasepb::Lease),
    /// An alarm.
    Alarm(AlarmMember),
    /// An auth user.
    User(authpb::User),
    /// An auth role.
    Role(authpb::Role),
    /// Whether authentication is on.
    AuthEnabled(bool),
    /// The auth revision, which counts changes to users and roles.
    AuthRevision(u64),
    /// A cluster member.
    Member(Member),
    /// The id of a member that was removed.
    RemovedMember(u64),
    /// The cluster version.
    ClusterVersion(String),
    /// The downgrade status.
    Downgrade(DowngradeInfo),
    /// The raft index of the last applied entry.
    ConsistentIndex(u64),
    /// The term of the last applied entry.
    Term(u64),
    /// The raft membership as of the last applied entry.
    ConfState(ConfState),
    /// The revision of the last requested compaction.
    ScheduledCompaction(i64),
    /// The revision of the last compaction that has finished removing its records.
    FinishedCompaction(i64),
    /// The etcd version whose storage format the file has; 3.5 if absent.
    StorageVersion(String),
}

impl Row {
    /// Decodes a key-value pair of an etcd bucket. `None` if the key is unknown.
    pub fn decode(bucket: &[u8], key: &[u8], value: &[u8]) -> Result<Option<Row>, &'static str> {
        Ok(Some(match (bucket, key) {
            (names::LEASE, _) => Row::Lease(lease::decode_stored(key, value)?),
            (names::ALARM, _) => Row::Alarm(message(key, "an invalid AlarmMember")?),
            (names::AUTH_USERS, _) => Row::User(message(value, "an invalid authpb.User")?),
            (names::AUTH_ROLES, _) => Row::Role(message(value, "an invalid authpb.Role")?),
            (names::AUTH, names::AUTH_ENABLED) => Row::AuthEnabled(value == [1]),
            (names::AUTH, names::AUTH_REVISION) => Row::AuthRevision(number(value)?),
            (names::MEMBERS, _) => member(key, value)?,
            (names::MEMBERS_REMOVED, _) => Row::RemovedMember(member_id(key)?),
            (names::CLUSTER, names::CLUSTER_VERSION) => Row::ClusterVersion(version(value)?),
            (names::CLUSTER, names::DOWNGRADE) => {
                Row::Downgrade(serde_json::from_slice(value).map_err(|_| "invalid downgrade JSON")?)
            }
            (names::META, names::CONSISTENT_INDEX) => Row::ConsistentIndex(number(value)?),
            (names::META, names::TERM) => Row::Term(number(value)?),
            (names::META, names::CONF_STATE) => Row::ConfState(ConfState::decode(value)?),
            (names::META, names::SCHEDULED_COMPACTION) => Row::ScheduledCompaction(compaction(value)?),
            (names::META, names::FINISHED_COMPACTION) => Row::FinishedCompaction(compaction(value)?),
            (names::META, names::STORAGE_VERSION) => Row::StorageVersion(version(value)?),
            _ => return Ok(None),
        }))
    }

    /// Encodes this row as the bucket name, key and value that etcd stores.
    pub fn encode(&self) -> (&'static [u8], Vec<u8>, Vec<u8>) {
        let fixed = |bucket, key: &[u8], value| (bucket, key.to_vec(), value);
        let number = |number: u64| number.to_be_bytes().to_vec();
        match self {
            Row::Lease(lease) => (names::LEASE, lease.id.to_be_bytes().into(), lease.encode_to_vec()),
            Row::Alarm(alarm) => (names::ALARM, alarm.encode_to_vec(), Vec::new()),
            Row::User(user) => (names::AUTH_USERS, user.name.to_vec(), user.encode_to_vec()),
            Row::Role(role) => (names::AUTH_ROLES, role.name.to_vec(), role.encode_to_vec()),
            Row::AuthEnabled(enabled) => fixed(names::AUTH, names::AUTH_ENABLED, vec![u8::from(*enabled)]),
            Row::AuthRevision(revision) => fixed(names::AUTH, names::AUTH_REVISION, number(*revision)),
            Row::Member(member) => (names::MEMBERS, hexadecimal(member.id), json(member)),
            Row::RemovedMember(id) => (names::MEMBERS_REMOVED, hexadecimal(*id), names::REMOVED.into()),
            Row::ClusterVersion(version) => fixed(names::CLUSTER, names::CLUSTER_VERSION, version.clone().into()),
            Row::Downgrade(downgrade) => fixed(names::CLUSTER, names::DOWNGRADE, json(downgrade)),
            Row::ConsistentIndex(index) => fixed(names::META, names::CONSISTENT_INDEX, number(*index)),
            Row::Term(term) => fixed(names::META, names::TERM, number(*term)),
            Row::ConfState(conf_state) => fixed(names::META, names::CONF_STATE, json(conf_state)),
            Row::ScheduledCompaction(main) => fixed(names::META, names::SCHEDULED_COMPACTION, encode_revision(*main)),
            Row::FinishedCompaction(main) => fixed(names::META, names::FINISHED_COMPACTION, encode_revision(*main)),
            Row::StorageVersion(version) => fixed(names::META, names::STORAGE_VERSION, version.clone().into()),
        }
    }
}

impl ConfState {
    /// Decodes a `ConfState` from JSON, as etcd or a page store commit stores it.
    pub(super) fn decode(value: &[u8]) -> Result<ConfState, &'static str> {
        serde_json::from_slice(value).map_err(|_| "invalid membership JSON")
    }

    /// Encodes the membership field of a page store commit.
    pub(super) fn to_membership(&self) -> Vec<u8> {
        json(self)
    }

    /// Whether this is a joint consensus configuration.
    pub(super) fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty() || !self.learners_next.is_empty()
    }
}

fn message<M: Message + Default>(bytes: &[u8], reason: &'static str) -> Result<M, &'static str> {
    bounded::decode::<M>(bytes).map_err(|_| reason)
}

fn member(key: &[u8], value: &[u8]) -> Result<Row, &'static str> {
    let id = member_id(key)?;
    let member: Member = serde_json::from_slice(value).map_err(|_| "invalid member JSON")?;
    if member.id != id {
        return Err("a member with a mismatched ID");
    }
    Ok(Row::Member(member))
}

fn member_id(key: &[u8]) -> Result<u64, &'static str> {
    let text = std::str::from_utf8(key).ok();
    let id = text.and_then(|text| u64::from_str_radix(text, 16).ok());
    // Accept only the canonical hexadecimal member ID: no sign, upper case or leading zeros.
    id.filter(|id| hexadecimal(*id) == key)
        .ok_or("an invalid hexadecimal member ID")
}

fn hexadecimal(id: u64) -> Vec<u8> {
    format!("{id:x}").into_bytes()
}

fn number(value: &[u8]) -> Result<u64, &'static str> {
    let bytes = value.try_into().map_err(|_| "an integer that is not 8 bytes long")?;
    Ok(u64::from_be_bytes(bytes))
}

fn version(value: &[u8]) -> Result<String, &'static str> {
    let text = std::str::from_utf8(value)
        .ok()
        .filter(|text| parse_version(text).is_some());
    Ok(text.ok_or("an invalid version")?.into())
}

fn compaction(value: &[u8]) -> Result<i64, &'static str> {
    match Revision::from_bytes(value) {
        Some((revision, false)) if (0..=RESTORE_REVISION_MAX).contains(&revision.main) => Ok(revision.main),
        _ => Err("an invalid compaction revision"),
    }
}

/// Decodes the value of [`names::BUMP_MARKER`].
pub fn decode_marker(value: &[u8]) -> Result<Revision, &'static str> {
    match Revision::from_bytes(value) {
        Some((revision, false)) if (1..=RESTORE_REVISION_MAX).contains(&revision.main) => Ok(revision),
        _ => Err("an invalid revision of the bump marker"),
    }
}

/// Encodes a compaction revision.
pub(crate) fn encode_revision(main: i64) -> Vec<u8> {
    let (bytes, length) = Revision::new(main, 0).to_bytes(false);
    bytes[..length].to_vec()
}
