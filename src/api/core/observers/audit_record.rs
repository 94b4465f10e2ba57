//! The content of an audit line: what is taken from a request, and how it is written as JSON.
//!
//! Fields are copied from decoded requests by name, so a value or a password cannot reach the log by accident, and an
//! unusual encoding cannot hide a key from it.

use crate::core::call::table::address_text;
use crate::counters::CODES;
use crate::limits::diagnostics::{
    AUDIT_FIELD_BYTES_MAX, AUDIT_HEAD_BYTES_MAX, AUDIT_LINE_BYTES_MAX, AUDIT_REFUSAL_BYTES_MAX, AUDIT_TEXT_BYTES_MAX,
};
use crate::method::Method;
use bytes::Bytes;
use prost::Message;
use ringd_keys::{printable, truncated};
use ringd_proto::authpb::permission::Type as PermissionType;
use ringd_proto::depth::decode;
use ringd_proto::etcdserverpb::request_op::Request;
use ringd_proto::etcdserverpb::{self as pb, RequestOp, TxnRequest};
use ringd_proto::json::write_string;
use ringd_proto::schema::HasSchema;
use ringd_proto::{ringdpb, v3electionpb as election, v3lockpb as lock};
use ringd_rpc::grpc::Code;
use ringd_rpc::http::date::timestamp;
use ringd_state_machine::state::outcome::{TxnOperationOutcome, TxnOutcome};
use std::fmt::Write;
use std::net::SocketAddr;
use std::time::Duration;

/// A value in an audit line. Escaping is left to the writer thread.
#[derive(Debug)]
pub(super) enum AuditLogFieldValue {
    Number(i64),
    Flag(bool),
    /// A lease or member ID, in hexadecimal as etcdctl prints it.
    Id(u64),
    Word(&'static str),
    /// The first bytes of a key or name, and its full length.
    Text(Box<[u8]>, usize),
    Objects(Vec<AuditFields>),
}

pub(super) type AuditFields = Vec<(&'static str, AuditLogFieldValue)>;

pub(super) fn text(bytes: impl AsRef<[u8]>) -> AuditLogFieldValue {
    let bytes = bytes.as_ref();
    AuditLogFieldValue::Text(truncated(bytes, AUDIT_TEXT_BYTES_MAX).into(), bytes.len())
}

pub(super) fn key_range(key: &[u8], range_end: &[u8]) -> AuditFields {
    let mut fields = vec![("key", text(key))];
    fields.extend((!range_end.is_empty()).then(|| ("range_end", text(range_end))));
    fields
}

/// One call in the audit log.
#[derive(Debug)]
pub struct AuditRecord {
    /// When the call's result was known, as time since the Unix epoch.
    pub(super) time: Duration,
    pub(super) user: AuditLogFieldValue,
    pub(super) address: Option<SocketAddr>,
    pub(super) method: Method,
    pub(super) fields: AuditFields,
    pub(super) code: Code,
    /// Whether the call failed and cannot have changed anything.
    pub is_refusal: bool,
}

impl AuditRecord {
    pub(super) fn has_user(&self) -> bool {
        !matches!(self.user, AuditLogFieldValue::Text(_, 0))
    }

    /// Names the client's certificate: as the user if the call has none, and otherwise next to a user of another name.
    pub(super) fn add_certificate(&mut self, name: &str) {
        match &self.user {
            AuditLogFieldValue::Text(_, 0) => self.user = text(name),
            AuditLogFieldValue::Text(user, _) if name.is_empty() || **user == *name.as_bytes() => {}
            _ => self.fields.insert(0, ("certificate", text(name))),
        }
    }

    fn line_bytes_max(&self) -> usize {
        if self.is_refusal {
            AUDIT_REFUSAL_BYTES_MAX
        } else {
            AUDIT_LINE_BYTES_MAX
        }
    }

    /// The bytes of the line that each text may take. The texts get equal shares, so that a long one hides no other.
    fn text_bytes_max(&self) -> usize {
        // The user is one more text.
        let fields = 1 + count_values(&self.fields, |_| true);
        let texts = 1 + count_values(&self.fields, |value| matches!(value, AuditLogFieldValue::Text(..)));
        self.line_bytes_max()
            .saturating_sub(AUDIT_HEAD_BYTES_MAX + fields * AUDIT_FIELD_BYTES_MAX)
            / texts
    }

    /// The approximate memory use of the audit record, in bytes.
    pub fn bytes(&self) -> usize {
        size_of::<AuditRecord>() + value_bytes(&self.user) + fields_bytes(&self.fields)
    }

    /// If the record is larger than a line, frees the text that its line cannot show, so that the queue holds more
    /// records. Returns the [size](Self::bytes) that remains.
    pub(super) fn shrink_to_line(&mut self) -> usize {
        let bytes = self.bytes();
        if bytes <= self.line_bytes_max() {
            return bytes;
        }
        let text_max = self.text_bytes_max();
        truncate_texts(&mut self.user, text_max);
        for (_, value) in &mut self.fields {
            truncate_texts(value, text_max);
        }
        self.bytes()
    }

    /// Appends the record as a line of JSON.
    pub fn write(&self, out: &mut String) {
        let text_max = self.text_bytes_max();
        // Writing to a `String` cannot fail.
        let _ = write!(out, r#"{{"time":"{}","#, timestamp(self.time));
        write_field(out, "user", &self.user, text_max);
        let address = address_text(self.address);
        let call = self.method.name();
        let result = CODES[self.code as usize];
        let _ = write!(out, r#","address":"{address}","call":"{call}","result":"{result}""#);
        for (name, value) in &self.fields {
            out.push(',');
            write_field(out, name, value, text_max);
        }
        out.push_str("}\n");
    }
}

fn fields_bytes(fields: &AuditFields) -> usize {
    let values = fields.iter().map(|(_, value)| value_bytes(value));
    size_of::<AuditFields>() + fields.capacity() * size_of::<(&str, AuditLogFieldValue)>() + values.sum::<usize>()
}

fn value_bytes(value: &AuditLogFieldValue) -> usize {
    match value {
        AuditLogFieldValue::Text(start, _) => start.len(),
        AuditLogFieldValue::Objects(objects) => objects.iter().map(fields_bytes).sum(),
        _ => 0,
    }
}

fn truncate_texts(value: &mut AuditLogFieldValue, bytes_max: usize) {
    match value {
        AuditLogFieldValue::Text(start, _) if start.len() > bytes_max => *start = start[..bytes_max].into(),
        AuditLogFieldValue::Objects(objects) => {
            for (_, value) in objects.iter_mut().flatten() {
                truncate_texts(value, bytes_max);
            }
        }
        _ => {}
    }
}

/// The number of values that match, including those of nested objects.
fn count_values(fields: &AuditFields, is_counted: fn(&AuditLogFieldValue) -> bool) -> usize {
    let count = |value: &AuditLogFieldValue| {
        let nested = match value {
            AuditLogFieldValue::Objects(objects) => objects.iter().map(|fields| count_values(fields, is_counted)).sum(),
            _ => 0,
        };
        usize::from(is_counted(value)) + nested
    };
    fields.iter().map(|(_, value)| count(value)).sum()
}

/// The start of `text` that takes at most `bytes_max` bytes once it is made printable and escaped for JSON.
fn fitting_start(text: &[u8], bytes_max: usize) -> &[u8] {
    let mut escaped = 0;
    let exceeds = |byte: &u8| {
        escaped += match byte {
            b'"' => r#"\""#.len(),
            b'\\' => r"\\\\".len(),
            b' '..=b'~' => 1,
            _ => r"\\xff".len(),
        };
        escaped > bytes_max
    };
    &text[..text.iter().position(exceeds).unwrap_or(text.len())]
}

fn write_field(out: &mut String, name: &str, value: &AuditLogFieldValue, text_max: usize) {
    let _ = write!(out, "\"{name}\":");
    let _ = match value {
        AuditLogFieldValue::Number(number) => write!(out, "{number}"),
        AuditLogFieldValue::Flag(flag) => write!(out, "{flag}"),
        AuditLogFieldValue::Id(id) => write!(out, "\"{id:x}\""),
        AuditLogFieldValue::Word(word) => write!(out, "\"{word}\""),
        AuditLogFieldValue::Text(start, length) => {
            let start = fitting_start(start, text_max);
            write_string(&printable(start), out);
            if *length > start.len() {
                write!(out, ",\"{name}_length\":{length}")
            } else {
                Ok(())
            }
        }
        AuditLogFieldValue::Objects(objects) => {
            out.push('[');
            for (position, fields) in objects.iter().enumerate() {
                out.push_str(if position == 0 { "{" } else { ",{" });
                for (position, (name, value)) in fields.iter().enumerate() {
                    out.push_str(if position == 0 { "" } else { "," });
                    write_field(out, name, value, text_max);
                }
                out.push('}');
            }
            out.write_char(']')
        }
    };
}

fn decoded<M: Message + Default + HasSchema>(message: &Bytes) -> Option<M> {
    decode(message.clone()).ok()
}

/// The key, range end and lease of a request that names one key or range; `None` if it does not, or is malformed.
pub(super) fn keyed_request(method: Method, message: &Bytes) -> Option<(Bytes, Bytes, i64)> {
    let none = Bytes::new();
    // A lock or election is audited as the key range with the prefix `name/`.
    let queue = |name: Bytes, lease| {
        (
            [&name, &b"/"[..]].concat().into(),
            [&name, &b"0"[..]].concat().into(),
            lease,
        )
    };
    let leader = |leader: election::LeaderKey| (leader.key, Bytes::new(), leader.lease);
    match method {
        Method::Put => ringd_proto::depth::decode_hot(message)
            .ok()
            .map(|put: pb::PutRequest| (put.key, none, put.lease)),
        Method::DeleteRange => decoded(message).map(|delete: pb::DeleteRangeRequest| (delete.key, delete.range_end, 0)),
        Method::Lock => decoded(message).map(|lock: lock::LockRequest| queue(lock.name, lock.lease)),
        Method::Unlock => decoded(message).map(|unlock: lock::UnlockRequest| (unlock.key, none, 0)),
        Method::Campaign => decoded(message).map(|bid: election::CampaignRequest| queue(bid.name, bid.lease)),
        Method::Proclaim => decoded::<election::ProclaimRequest>(message)?.leader.map(leader),
        Method::Resign => decoded::<election::ResignRequest>(message)?.leader.map(leader),
        _ => None,
    }
}

/// The arguments of an administrative request; `None` if it has none, or is malformed.
pub(super) fn administrative_fields(method: Method, message: &Bytes) -> Option<AuditFields> {
    use AuditLogFieldValue::{Flag, Id, Number, Word};
    Some(match method {
        Method::Compact => {
            let revision = decoded::<pb::CompactionRequest>(message)?.revision;
            vec![("compact_revision", Number(revision))]
        }
        Method::LeaseGrant => vec![("ttl", Number(decoded::<pb::LeaseGrantRequest>(message)?.ttl))],
        Method::LeaseRevoke => vec![("lease", Id(decoded::<pb::LeaseRevokeRequest>(message)?.id as u64))],
        Method::MemberAdd => {
            let add: pb::MemberAddRequest = decoded(message)?;
            vec![
                ("peer_urls", text(add.peer_ur_ls.join(","))),
                ("learner", Flag(add.is_learner)),
            ]
        }
        Method::MemberUpdate => {
            let update: pb::MemberUpdateRequest = decoded(message)?;
            vec![
                ("member", Id(update.id)),
                ("peer_urls", text(update.peer_ur_ls.join(","))),
            ]
        }
        Method::MemberRemove => vec![("member", Id(decoded::<pb::MemberRemoveRequest>(message)?.id))],
        Method::MemberPromote => vec![("member", Id(decoded::<pb::MemberPromoteRequest>(message)?.id))],
        Method::MoveLeader => vec![("member", Id(decoded::<pb::MoveLeaderRequest>(message)?.target_id))],
        Method::Alarm => {
            let alarm: pb::AlarmRequest = decoded(message)?;
            let action = alarm.action().as_str_name();
            let kind = alarm.alarm().as_str_name();
            vec![
                ("action", Word(action)),
                ("alarm", Word(kind)),
                ("member", Id(alarm.member_id)),
            ]
        }
        Method::Downgrade => {
            let downgrade: pb::DowngradeRequest = decoded(message)?;
            let action = downgrade.action().as_str_name();
            vec![("action", Word(action)), ("version", text(downgrade.version))]
        }
        Method::QuotaSet => {
            let quota = decoded::<ringdpb::QuotaSetRequest>(message)?.quota?;
            let limit = |max: u64| Number(max.try_into().unwrap_or(i64::MAX));
            let limits = [
                ("max_bytes", limit(quota.max_bytes)),
                ("max_keys", limit(quota.max_keys)),
            ];
            [("prefix", text(quota.prefix))].into_iter().chain(limits).collect()
        }
        Method::QuotaDelete => vec![("prefix", text(decoded::<ringdpb::QuotaDeleteRequest>(message)?.prefix))],
        Method::StandbyChange | Method::StandbyAppend => standby_fields(method, message)?,
        _ => auth_fields(method, message)?,
    })
}

fn standby_fields(method: Method, message: &Bytes) -> Option<AuditFields> {
    use AuditLogFieldValue::{Id, Number, Word};
    use ringdpb::standby_change_request::Action;
    let number = |number: u64| Number(number.try_into().unwrap_or(i64::MAX));
    if method == Method::StandbyAppend {
        let append: ringdpb::StandbyAppendRequest = decoded(message)?;
        return Some(vec![
            ("epoch", number(append.epoch)),
            ("sequence", number(append.sequence)),
            ("bytes", number(append.changes.len() as u64)),
        ]);
    }
    let change: ringdpb::StandbyChangeRequest = decoded(message)?;
    if let Some(copied) = change
        .copied_fences
        .as_ref()
        .filter(|_| change.action() == Action::Unspecified)
    {
        let prefixes = Vec::from_iter(copied.fences.iter().flat_map(|fence| fence.prefixes.clone()));
        return Some(vec![
            ("action", Word("COPY_FENCES")),
            ("prefixes", text(prefixes.join(&b','))),
        ]);
    }
    let mut fields = vec![
        ("action", Word(change.action().as_str_name())),
        ("cluster", Id(change.cluster_id)),
    ];
    fields.extend((!change.prefixes.is_empty()).then(|| ("prefixes", text(change.prefixes.join(&b',')))));
    fields.extend((change.bump != 0).then_some(("bump", Number(change.bump))));
    Some(fields)
}

fn auth_fields(method: Method, message: &Bytes) -> Option<AuditFields> {
    let name = |name: String| ("name", text(name));
    let role = |role: String| ("role", text(role));
    Some(match method {
        Method::Authenticate => vec![name(decoded::<pb::AuthenticateRequest>(message)?.name)],
        Method::UserAdd => vec![name(decoded::<pb::AuthUserAddRequest>(message)?.name)],
        Method::UserDelete => vec![name(decoded::<pb::AuthUserDeleteRequest>(message)?.name)],
        Method::UserChangePassword => vec![name(decoded::<pb::AuthUserChangePasswordRequest>(message)?.name)],
        Method::UserGrantRole => {
            let grant: pb::AuthUserGrantRoleRequest = decoded(message)?;
            vec![name(grant.user), role(grant.role)]
        }
        Method::UserRevokeRole => {
            let revoke: pb::AuthUserRevokeRoleRequest = decoded(message)?;
            vec![name(revoke.name), role(revoke.role)]
        }
        Method::RoleAdd => vec![role(decoded::<pb::AuthRoleAddRequest>(message)?.name)],
        Method::RoleDelete => vec![role(decoded::<pb::AuthRoleDeleteRequest>(message)?.role)],
        Method::RoleGrantPermission => {
            let grant: pb::AuthRoleGrantPermissionRequest = decoded(message)?;
            let permission = grant.perm.unwrap_or_default();
            let kind = PermissionType::try_from(permission.perm_type).map_or("UNKNOWN", |kind| kind.as_str_name());
            let mut fields = vec![role(grant.name), ("permission", AuditLogFieldValue::Word(kind))];
            fields.extend(key_range(&permission.key, &permission.range_end));
            fields
        }
        Method::RoleRevokePermission => {
            let revoke: pb::AuthRoleRevokePermissionRequest = decoded(message)?;
            let mut fields = vec![role(revoke.role)];
            fields.extend(key_range(&revoke.key, &revoke.range_end));
            fields
        }
        _ => return None,
    })
}

/// The writes of a transaction whose keys pass the prefix filter.
pub(super) struct TxnWrites {
    listed: Vec<AuditFields>,
    listed_max: usize,
    omitted: i64,
}

impl TxnWrites {
    /// The writes that `txn` has executed according to `outcome`; without an outcome, those of all its branches.
    /// Those after the first `listed_max` are only counted.
    pub(super) fn of(
        txn: &TxnRequest,
        outcome: Option<&TxnOutcome>,
        listed_max: usize,
        passes: &impl Fn(&[u8], &[u8]) -> bool,
    ) -> TxnWrites {
        let mut writes = TxnWrites {
            listed: Vec::new(),
            listed_max,
            omitted: 0,
        };
        writes.add(txn, outcome, passes);
        writes
    }

    /// The recursion is bounded by the nesting limit of `proto::depth`.
    fn add(&mut self, txn: &TxnRequest, outcome: Option<&TxnOutcome>, passes: &impl Fn(&[u8], &[u8]) -> bool) {
        let branches: [&[RequestOp]; 2] = match outcome {
            None => [&txn.success, &txn.failure],
            Some(outcome) if outcome.succeeded => [&txn.success, &[]],
            Some(_) => [&txn.failure, &[]],
        };
        for (position, operation) in branches.into_iter().flatten().enumerate() {
            let outcome = outcome.and_then(|outcome| outcome.operations.get(position));
            let (call, key, range_end) = match (&operation.request, outcome) {
                (Some(Request::RequestPut(put)), _) => ("Put", &put.key, &[][..]),
                (Some(Request::RequestDeleteRange(delete)), _) => ("DeleteRange", &delete.key, &delete.range_end[..]),
                (Some(Request::RequestTxn(nested)), Some(TxnOperationOutcome::Txn(outcome))) => {
                    self.add(nested, Some(outcome), passes);
                    continue;
                }
                (Some(Request::RequestTxn(nested)), _) => {
                    self.add(nested, None, passes);
                    continue;
                }
                _ => continue,
            };
            if !passes(key, range_end) {
                continue;
            }
            if self.listed.len() == self.listed_max {
                self.omitted += 1;
                continue;
            }
            let mut fields = vec![("call", AuditLogFieldValue::Word(call))];
            fields.extend(key_range(key, range_end));
            if let Some(TxnOperationOutcome::Delete(delete)) = outcome {
                fields.push(("deleted", AuditLogFieldValue::Number(delete.deleted)));
            }
            self.listed.push(fields);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    pub(super) fn append_to(self, fields: &mut AuditFields) {
        fields.push(("operations", AuditLogFieldValue::Objects(self.listed)));
        fields.extend((self.omitted > 0).then_some(("operations_omitted", AuditLogFieldValue::Number(self.omitted))));
    }
}
