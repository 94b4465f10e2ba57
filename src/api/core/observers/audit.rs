//! Decides which calls go into the audit log, and follows each until its result is known.
//!
//! A write takes effect even if its client hangs up, so a record outlives its call: it is completed by the result of
//! apply or of the handler. Records go to the writer thread through a mailbox, and are dropped if that is full.
//!
//! A *refusal* is the record of a failed call that cannot have changed anything. Anybody who can connect can cause any
//! number of them, so they are shorter than other records, and get only a share of the queue and of the file.

use super::audit_record::{
    AuditFields, AuditLogFieldValue, AuditRecord, TxnWrites, administrative_fields, key_range, keyed_request, text,
};
use crate::core::call::table::{CallState, RequestState};
use crate::core::keyed::KeyedRequest;
use crate::core::observers::request_prefix::first_range;
use crate::error;
use crate::limits::diagnostics::{
    AUDIT_OPERATIONS_MAX, AUDIT_QUEUE_BYTES, AUDIT_REFUSAL_OPERATIONS_MAX, AUDIT_WAKE_BYTES,
};
use crate::method::Method;
use bytes::Bytes;
use hashbrown::HashMap;
use ringd_config::input::PrefixPattern;
use ringd_grpc_server::{Call, ClientInfo};
use ringd_proto::depth::decode_txn;
use ringd_proto::etcdserverpb::TxnRequest;
use ringd_proto::interval::RangeEnd;
use ringd_reactor::mailbox::Sender;
use ringd_rpc::grpc::{Code, Status};
use ringd_state_machine::auth::AuthError;
use ringd_state_machine::state::outcome::{ApplyResponse, Outcome};
use ringd_state_machine::state::validate;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The counters that the serve cores share with the audit log's writer thread.
#[derive(Debug, Default)]
pub struct AuditCounters {
    /// Bytes of memory used by the audit records that are queued for the writer thread.
    pub queued_bytes: AtomicUsize,
    /// Lines written to the audit log.
    pub written: AtomicU64,
    /// Audit lines lost to a full queue or a failed write, other than refusals.
    pub dropped_records: AtomicU64,
    /// Refusals that were lost in the same ways, or exceeded their share of a log that cannot be rotated.
    pub dropped_refusals: AtomicU64,
}

impl AuditCounters {
    /// The number of all lost audit lines.
    pub fn dropped(&self) -> u64 {
        self.dropped_records.load(Ordering::Relaxed) + self.dropped_refusals.load(Ordering::Relaxed)
    }
}

/// Whether calls of this method go into the audit log whatever their result. New methods do, unless listed here.
pub(in crate::core) fn is_audited(method: Method) -> bool {
    use Method::*;
    let is_read = matches!(method, Range | RangeStream | LeaseTimeToLive | LeaseLeases | Leader)
        || matches!(
            method,
            MemberList
                | MemberRoles
                | QuotaList
                | StandbyStatus
                | Status
                | Load
                | Settings
                | Clients
                | HealthCheck
                | HealthList
        )
        || matches!(
            method,
            AuthStatus | UserGet | UserList | RoleGet | RoleList | MetadataChanges
        );
    !is_read && !method.is_endless()
}

/// The key prefixes of `--audit-log-prefixes`.
struct PrefixFilter(Vec<PrefixPattern>);

impl PrefixFilter {
    /// Whether the key range may contain an audited key. A range is compared with the part before the first `*`.
    fn passes(&self, key: &[u8], range_end: &[u8]) -> bool {
        let overlaps = |pattern: &PrefixPattern| {
            let head = pattern.head();
            match RangeEnd::from_request(range_end) {
                RangeEnd::Single => pattern.matches(key),
                RangeEnd::Before(end) => key.starts_with(head) || (key < head && head < end),
                RangeEnd::Unbounded => key.starts_with(head) || key < head,
            }
        };
        self.0.is_empty() || self.0.iter().any(overlaps)
    }

    fn first_range_of(&self, txn: &TxnRequest) -> Option<AuditFields> {
        let found = KeyedRequest::Txn(txn).find(&mut |access| self.passes(access.key, access.range_end))?;
        Some(key_range(found.key, found.range_end))
    }
}

/// An audited call without a result yet.
struct PendingAuditRecord {
    record: AuditRecord,
    /// The common name of the client's certificate.
    certificate: Option<Box<str>>,
    /// Whether the request has reached its handler, with a user if authentication is enabled.
    is_admitted: bool,
    /// The request of a transaction. Its writes are added to the audit record once the executed branch is known.
    /// Until then it stays encoded, which takes far less memory.
    txn: Option<Bytes>,
    /// A transaction's first audited key range. If none of its writes is listed, only a denial is logged, with this.
    audited_range: Option<AuditFields>,
    /// When the client canceled the call.
    canceled_at: Option<Duration>,
}

impl PendingAuditRecord {
    fn is_read(&self) -> bool {
        self.audited_range.is_some() && self.txn.is_none()
    }

    /// Whether the call may have taken effect although it failed with `status`.
    fn may_have_taken_effect(&self, status: &Status) -> bool {
        let is_interrupted = matches!(status.code, Code::Canceled | Code::DeadlineExceeded | Code::Unavailable);
        self.is_admitted && is_interrupted && *status != error::no_leader()
    }

    /// Fills in the user, which is missing if the request arrived before this member applied the login.
    fn identify(&mut self, state: &CallState) {
        if !self.record.has_user() {
            self.record.user = text(state.credentials.known_user());
        }
    }
}

/// Decodes a transaction that has passed the limits before.
fn decode_again(txn: Option<Bytes>) -> Option<TxnRequest> {
    decode_txn(txn?, usize::MAX).ok()
}

/// Builds the audit records of one serve core's calls, and sends them to the audit log's writer.
pub struct Auditor {
    records: Sender<Box<AuditRecord>, 1>,
    counters: Arc<AuditCounters>,
    filter: PrefixFilter,
    pending: HashMap<Call, PendingAuditRecord>,
}

impl Auditor {
    /// Creates an auditor that logs only keys with one of `prefixes`, or all keys if `prefixes` is empty.
    pub fn new(records: Sender<Box<AuditRecord>, 1>, counters: Arc<AuditCounters>, prefixes: Vec<String>) -> Auditor {
        Auditor {
            records,
            counters,
            filter: PrefixFilter(prefixes.iter().map(PrefixPattern::new).collect()),
            pending: HashMap::new(),
        }
    }

    /// The request of an audited call has arrived.
    pub(in crate::core) fn received(&mut self, state: &CallState, user: &str, message: &Bytes, max_txn: usize) {
        let mut fields = AuditFields::new();
        let mut txn = None;
        let mut audited_range = None;
        if state.method == Method::Txn {
            txn = decode_txn(message.clone(), max_txn).ok();
            audited_range = txn.as_ref().and_then(|txn| self.filter.first_range_of(txn));
            if txn.take_if(|txn| validate::is_read_only(txn)).is_some() && audited_range.is_none() {
                return;
            }
        } else if let Some((key, range_end, lease)) = keyed_request(state.method, message) {
            if !self.filter.passes(&key, &range_end) {
                return;
            }
            fields = key_range(&key, &range_end);
            fields.extend((lease != 0).then_some(("lease", AuditLogFieldValue::Id(lease as u64))));
        } else {
            fields = administrative_fields(state.method, message).unwrap_or_default();
        }
        let pending = PendingAuditRecord {
            record: new_record(state.method, state.address, user, fields),
            certificate: state.certificate.as_deref().map(Box::from),
            is_admitted: false,
            txn: txn.map(|_| message.clone()),
            audited_range,
            canceled_at: None,
        };
        self.pending.insert(state.call, pending);
    }

    /// Writes an audit record for a call that was rejected because of its headers.
    pub(in crate::core) fn rejected(&mut self, method: Method, user: &str, client: &ClientInfo, status: &Status) {
        let record = new_record(method, client.address, user, Vec::new());
        self.send_refusal(record, client.common_name.as_deref(), status);
    }

    /// A call's request is passed to its handler. `requires_user` is whether authentication is enabled.
    pub(in crate::core) fn dispatched(&mut self, state: &CallState, requires_user: bool) {
        if let Some(pending) = self.pending.get_mut(&state.call) {
            pending.identify(state);
            pending.is_admitted = pending.record.has_user() || !requires_user;
        }
    }

    /// Adds the result of apply to a call's audit record. A key-value write is logged at once: it has happened, even if
    /// its response fails.
    pub(super) fn applied(&mut self, call: Call, outcome: &Outcome) {
        let (Some(pending), Ok(response)) = (self.pending.get_mut(&call), &outcome.result) else {
            return;
        };
        let fields = &mut pending.record.fields;
        fields.retain(|(name, _)| *name != "revision");
        fields.push(("revision", AuditLogFieldValue::Number(outcome.revision)));
        match response {
            ApplyResponse::Delete(delete) => fields.push(("deleted", AuditLogFieldValue::Number(delete.deleted))),
            ApplyResponse::LeaseGrant { id, .. } => fields.push(("lease", AuditLogFieldValue::Id(*id as u64))),
            ApplyResponse::LeaseRevoke { deleted, .. } => {
                fields.push(("deleted", AuditLogFieldValue::Number(*deleted as i64)))
            }
            ApplyResponse::Txn(outcome) => {
                if let Some(txn) = decode_again(pending.txn.take()) {
                    let passes = |key: &[u8], end: &[u8]| self.filter.passes(key, end);
                    let writes = TxnWrites::of(&txn, Some(outcome), AUDIT_OPERATIONS_MAX, &passes);
                    if writes.is_empty() {
                        self.pending.remove(&call);
                        return;
                    }
                    fields.push(("succeeded", AuditLogFieldValue::Flag(outcome.succeeded)));
                    writes.append_to(fields);
                }
            }
            _ => {}
        }
        if matches!(pending.record.method, Method::Put | Method::DeleteRange | Method::Txn)
            && let Some(pending) = self.pending.remove(&call)
        {
            self.send(pending.record, pending.certificate.as_deref(), None);
        }
    }

    /// The client has canceled a call, whose handler may still succeed.
    pub(in crate::core) fn canceled(&mut self, call: Call, now: Duration) {
        let pending = self.pending.get_mut(&call);
        if let Some(pending) = pending.filter(|pending| pending.record.method.is_unary() && !pending.is_read()) {
            pending.canceled_at = Some(now);
        }
    }

    /// Called when a call or its handler has finished. `state` is `None` if the call had already been closed.
    pub(super) fn completed(
        &mut self,
        call: Call,
        state: Option<&CallState>,
        request: Option<&[u8]>,
        error: Option<&Status>,
    ) {
        if let Some(pending) = self.pending.get_mut(&call) {
            let is_cancellation = pending.canceled_at.is_some() && state.is_some();
            if let Some(state) = state {
                pending.identify(state);
            }
            if !is_cancellation && let Some(pending) = self.pending.remove(&call) {
                self.finish(pending, error);
            }
            return;
        }
        let (Some(state), Some(status)) = (state, error) else {
            return;
        };
        // The call has no pending audit record: it is a read, or a write whose request never arrived whole.
        let is_logged = match is_audited(state.method) {
            true if state.request == RequestState::Awaiting => true,
            true => state.method == Method::Txn && is_access_denied(status),
            false => is_access_denied(status),
        };
        let range = request.and_then(|start| first_range(state.method, start));
        if is_logged && range.is_none_or(|(key, range_end)| self.filter.passes(key, range_end)) {
            let fields = range.map_or_else(Vec::new, |(key, range_end)| key_range(key, range_end));
            let record = new_record(state.method, state.address, state.credentials.known_user(), fields);
            self.send_refusal(record, state.certificate.as_deref(), status);
        }
    }

    /// Logs the calls that were canceled before `cutoff`, and whose handlers have ended without a result.
    pub(in crate::core) fn expire(&mut self, cutoff: Duration) {
        let is_expired = |pending: &PendingAuditRecord| pending.canceled_at.is_some_and(|at| at < cutoff);
        let expired: Vec<_> = self.pending.extract_if(|_, pending| is_expired(pending)).collect();
        for (_, pending) in expired {
            self.finish(pending, Some(&Status::new(Code::Canceled, "context canceled")));
        }
    }

    /// Writes a call's audit record, unless the call only lists alarms or writes no key that passes the prefix filter.
    fn finish(&mut self, pending: PendingAuditRecord, error: Option<&Status>) {
        let is_refusal = error.is_some_and(|status| status.code != Code::Ok && !pending.may_have_taken_effect(status));
        let mut is_omitted = pending.is_read();
        let mut record = AuditRecord {
            is_refusal,
            ..pending.record
        };
        is_omitted |= matches!(record.fields.first(), Some(("action", AuditLogFieldValue::Word("GET"))));
        if let Some(txn) = decode_again(pending.txn) {
            let listed_max = if is_refusal {
                AUDIT_REFUSAL_OPERATIONS_MAX
            } else {
                AUDIT_OPERATIONS_MAX
            };
            let writes = TxnWrites::of(&txn, None, listed_max, &|key, end| self.filter.passes(key, end));
            is_omitted = writes.is_empty();
            writes.append_to(&mut record.fields);
        }
        if let Some(range) = pending
            .audited_range
            .filter(|_| is_omitted && error.is_some_and(is_access_denied))
        {
            (record.fields, is_omitted) = (range, false);
        }
        if !is_omitted {
            self.send(record, pending.certificate.as_deref(), error);
        }
    }

    fn send_refusal(&mut self, mut record: AuditRecord, certificate: Option<&str>, status: &Status) {
        record.is_refusal = true;
        self.send(record, certificate, Some(status));
    }

    fn send(&mut self, mut record: AuditRecord, certificate: Option<&str>, error: Option<&Status>) {
        record.time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        if let Some(name) = certificate {
            record.add_certificate(name);
        }
        if let Some(status) = error.filter(|status| status.code != Code::Ok) {
            record.code = status.code;
            record.fields.push(("error", text(status.message.as_bytes())));
        }
        let (limit, dropped) = if record.is_refusal {
            (AUDIT_QUEUE_BYTES / 2, &self.counters.dropped_refusals)
        } else {
            (AUDIT_QUEUE_BYTES, &self.counters.dropped_records)
        };
        let bytes = record.shrink_to_line();
        let queued = self.counters.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if queued > limit || self.records.push(0, record.into()).is_err() {
            self.counters.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            dropped.fetch_add(1, Ordering::Relaxed);
        }
        // Polling saves a system call for each record, but a burst could fill the queue between two polls.
        if queued >= AUDIT_WAKE_BYTES {
            self.records.ring();
        }
    }

    /// Writes the audit records of the calls that have no result yet. Called when the serve core exits.
    pub(in crate::core) fn close(mut self) {
        for (_, pending) in std::mem::take(&mut self.pending) {
            self.finish(pending, Some(&error::stopped()));
        }
    }
}

fn new_record(method: Method, address: Option<SocketAddr>, user: &str, fields: AuditFields) -> AuditRecord {
    AuditRecord {
        time: Duration::ZERO,
        user: text(user),
        address,
        method,
        fields,
        code: Code::Ok,
        is_refusal: false,
    }
}

fn is_access_denied(status: &Status) -> bool {
    match status.code {
        Code::PermissionDenied | Code::Unauthenticated => true,
        Code::InvalidArgument => *status == error::auth(AuthError::UserEmpty),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::observers::audit_record::AuditLogFieldValue::Objects;
    use crate::limits::diagnostics::AUDIT_MAILBOX;
    use ringd_reactor::Doorbell;
    use ringd_reactor::mailbox::{Receiver, mailbox};
    use std::time::Instant;

    fn auditor(writer: &Doorbell) -> (Auditor, Receiver<Box<AuditRecord>, 1>) {
        let (sender, receiver) = mailbox([AUDIT_MAILBOX], writer, &Doorbell::new("serve").unwrap());
        (Auditor::new(sender, Arc::default(), Vec::new()), receiver)
    }

    /// The record of a transaction whose keys do not all fit the line of a refusal.
    fn long_record(byte: u8) -> AuditRecord {
        let operations = (0..AUDIT_REFUSAL_OPERATIONS_MAX).map(|_| key_range(&[byte; 1100], &[byte; 300]));
        let fields = vec![("operations", Objects(operations.collect()))];
        new_record(Method::Txn, None, &"u".repeat(500), fields)
    }

    #[test]
    fn burst_wakes_the_writer_long_before_the_queue_is_full() {
        const POLL_INTERVAL: Duration = Duration::from_secs(30);
        let writer = Doorbell::new("audit").unwrap();
        let (mut auditor, _receiver) = auditor(&writer);
        let started = Instant::now();
        writer.sleep_unless(Some(POLL_INTERVAL), || {
            while auditor.counters.queued_bytes.load(Ordering::Relaxed) < AUDIT_QUEUE_BYTES / 8 {
                auditor.send(long_record(b'k'), None, None);
            }
            false
        });
        assert!(started.elapsed() < POLL_INTERVAL);
    }

    #[test]
    fn queue_holds_only_the_text_that_a_line_shows() {
        const REFUSALS: usize = 1200;
        for byte in [b'k', b'"', 0xff] {
            let (mut auditor, mut receiver) = auditor(&Doorbell::new("audit").unwrap());
            let refusal = || AuditRecord {
                is_refusal: true,
                ..long_record(byte)
            };
            (0..REFUSALS).for_each(|_| auditor.send(refusal(), None, None));
            assert_eq!(auditor.counters.dropped(), 0);
            let queued = receiver.pop().unwrap();
            let mut whole = refusal();
            whole.time = queued.time;
            let [line, expected] = [&*queued, &whole].map(|record| {
                let mut line = String::new();
                record.write(&mut line);
                line
            });
            assert_eq!(line, expected);
            assert_eq!(
                auditor.counters.queued_bytes.load(Ordering::Relaxed),
                REFUSALS * queued.bytes()
            );
        }
    }

    #[test]
    fn filter_passes_every_range_that_overlaps_a_prefix() {
        let filter = PrefixFilter(vec![PrefixPattern::new("/b/")]);
        let passing = [
            ("/b/x", ""),
            ("/b/", "/b0"),
            ("/", "0"),
            ("\0", "\0"),
            ("/a", "/b/\0"),
            ("/b/z", "z"),
        ];
        for (key, range_end) in passing {
            assert!(
                filter.passes(key.as_bytes(), range_end.as_bytes()),
                "{key:?} {range_end:?}"
            );
        }
        for (key, range_end) in [("/b", ""), ("/a", "/b/"), ("/b0", "\0"), ("/c", "/d")] {
            assert!(
                !filter.passes(key.as_bytes(), range_end.as_bytes()),
                "{key:?} {range_end:?}"
            );
        }
    }
}
