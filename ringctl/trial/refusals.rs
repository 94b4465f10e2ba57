//! Finds the requests that etcd accepted, and that a ringd member would have refused when they arrived.
//!
//! Apply refuses nothing that etcd accepts, so the replay alone cannot show them. Each check here calls the function
//! that the server calls, on the state before the entry.

use bytes::Bytes;
use raft::eraftpb::ConfChange;
use ringctl_data_files::member_settings::MemberSettings;
use ringd_log_core::budget::{MemoryBudget, available_memory};
use ringd_proto::depth::{self, DecodeError};
use ringd_proto::etcdserverpb::request_op::Request;
use ringd_proto::etcdserverpb::{AlarmType, InternalRaftRequest, TxnRequest};
use ringd_proto::limits::MAX_TXN_LEVELS;
use ringd_state_machine::auth;
use ringd_state_machine::state::arrival::{self, ArrivalError, TxnMemoryLimits};
use ringd_state_machine::state::cost::{self, TxnEstimate};
use ringd_state_machine::state::members::Member;
use ringd_state_machine::state::range::RangeEvaluator;
use ringd_state_machine::state::{State, StateError, validate};
use ringd_wire_format::bounded;
use std::fmt;

/// The keys that one step measures.
const MEASURED_KEYS: usize = 1024;

/// Why ringd refuses a request. No message holds a part of the request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Limit {
    #[error(transparent)]
    Arrival(#[from] ArrivalError),
    #[error("the transaction nests more than {MAX_TXN_LEVELS} levels deep")]
    TxnDepth,
    #[error("the transaction has too many compares and operations for its size")]
    TxnElements,
    #[error("deleting so many keys at once would exceed the member's memory")]
    Deletions,
    #[error("a user or role name is not UTF-8")]
    NameEncoding,
    /// Versions of etcd before 3.7 validate less.
    #[error(transparent)]
    Invalid(#[from] StateError),
}

impl Limit {
    /// The limit's name in JSON.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Limit::Arrival(ArrivalError::KeptValues { .. }) => "kept_values",
            Limit::Arrival(ArrivalError::VisitedKeys) => "visited_keys",
            Limit::Arrival(ArrivalError::ReadMemory { .. }) => "read_memory",
            Limit::Arrival(ArrivalError::LongName) => "name_length",
            Limit::Arrival(ArrivalError::AccountsFull) => "users_and_roles",
            Limit::Arrival(ArrivalError::TooManyAlarms) => "alarms",
            Limit::Arrival(ArrivalError::TooManyPeerUrls | ArrivalError::InvalidPeerUrls) => "peer_urls",
            Limit::TxnDepth => "txn_depth",
            Limit::TxnElements => "txn_elements",
            Limit::Deletions => "deletions",
            Limit::NameEncoding => "name_encoding",
            Limit::Invalid(_) => "validation",
        }
    }

    /// The setting that the operator can raise, so that ringd accepts the request.
    pub(super) fn raised_by(&self) -> Option<&'static str> {
        match self {
            Limit::Arrival(ArrivalError::ReadMemory { .. }) => Some("--memory-budget"),
            Limit::Arrival(ArrivalError::KeptValues { .. }) | Limit::Deletions => Some("the member's memory"),
            Limit::TxnElements => Some("--max-txn-ops"),
            _ => None,
        }
    }
}

/// The requests that exceed one limit.
pub(crate) struct Refusal {
    pub limit: Limit,
    pub first_entry: u64,
    pub count: u64,
}

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (entry, count, limit) = (self.first_entry, self.count, &self.limit);
        write!(
            formatter,
            "ringd would refuse entry {entry} on arrival (requests of this kind: {count}): {limit}"
        )?;
        (limit.raised_by()).map_or(Ok(()), |setting| write!(formatter, "; or raise {setting}"))
    }
}

/// One refusal for each limit, in the order of the log.
#[derive(Default)]
pub(crate) struct Refusals(pub Vec<Refusal>);

impl Refusals {
    pub(super) fn add(&mut self, entry: u64, limit: Limit) {
        match self.0.iter_mut().find(|known| known.limit.name() == limit.name()) {
            Some(known) => known.count += 1,
            None => self.0.push(Refusal {
                limit,
                first_entry: entry,
                count: 1,
            }),
        }
    }
}

/// The limits of a ringd member on this machine.
pub(super) struct MemberLimits {
    budget: MemoryBudget,
    available_memory: u64,
    max_request_bytes: usize,
    max_txn_ops: usize,
}

impl MemberLimits {
    /// `memory_budget` takes the place of the one in `settings`.
    pub(super) fn new(settings: &MemberSettings, memory_budget: u64) -> MemberLimits {
        MemberLimits {
            budget: MemoryBudget::on_this_machine(memory_budget, settings.max_request_bytes),
            available_memory: available_memory(),
            max_request_bytes: settings.max_request_bytes,
            max_txn_ops: settings.max_txn_ops,
        }
    }

    /// Checks the `request` of the next `entry`.
    pub(super) fn check(&self, entry: &Bytes, request: &InternalRaftRequest, state: &State) -> Result<(), Limit> {
        if let Some(put) = &request.put {
            validate::check_put(put)?;
        } else if let Some(delete) = &request.delete_range {
            validate::check_delete(delete)?;
        } else if let Some(txn) = &request.txn {
            self.check_txn_shape(entry, txn)?;
        } else if let Some(alarm) = &request.alarm {
            arrival::check_alarm(alarm, state.alarms().list(AlarmType::None as i32).len())?;
        } else if auth::is_change(request) || request.authenticate.is_some() {
            check_accounts(entry, request, state)?;
        }
        self.check_memory(request, state)
    }

    /// The part of [`Self::check`] that depends on the member's memory.
    pub(super) fn check_memory(&self, request: &InternalRaftRequest, state: &State) -> Result<(), Limit> {
        let keys = state.keys();
        if let Some(txn) = request.txn.as_ref().filter(|txn| !cost::is_fixed(txn)) {
            let revision = state.readable().revision;
            let limits = TxnMemoryLimits {
                available: self.available_memory,
                read_max: self.budget.read_memory_beside(keys.bytes(), self.max_request_bytes),
            };
            let mut memory = arrival::check_txn(&TxnEstimate::of(txn, keys), revision, limits)?.unwrap_or_default();
            for range in memory.take_unmeasured() {
                let mut run = RangeEvaluator::resolved(&range, revision, revision);
                while !memory.measure(&mut run, keys, MEASURED_KEYS, limits.read_max)? {}
            }
        }
        if ringd_log_core::deletes_too_much(cost::of_entry(request, keys), state, &self.budget.log_core) {
            return Err(Limit::Deletions);
        }
        Ok(())
    }

    fn check_txn_shape(&self, entry: &Bytes, txn: &TxnRequest) -> Result<(), Limit> {
        let Some(message) = depth::txn_of_entry(entry) else {
            return Ok(());
        };
        // Without a limit on the operations, only the depth can be too much.
        if let Err(DecodeError::TooManyOperations) = depth::decode_txn(message.clone(), usize::MAX) {
            return Err(Limit::TxnDepth);
        }
        // ringd takes over etcd's flag, which the trial may not have been told. But etcd accepted this transaction.
        let max_txn_ops = self.max_txn_ops.max(needed_txn_ops(txn));
        match depth::decode_txn(message, max_txn_ops) {
            Ok(txn) => Ok(validate::check_txn(&txn, max_txn_ops)?),
            Err(DecodeError::TooManyOperations) => Err(Limit::TxnElements),
            Err(error) => Err(Limit::Invalid(error.into())),
        }
    }
}

/// The lowest `--max-txn-ops` with which etcd accepts a transaction.
fn needed_txn_ops(txn: &TxnRequest) -> usize {
    let nested = (txn.success.iter().chain(&txn.failure)).map(|operation| match &operation.request {
        Some(Request::RequestTxn(nested)) => needed_txn_ops(nested),
        _ => 0,
    });
    txn.compare.len().max(txn.success.len()).max(txn.failure.len()) + nested.max().unwrap_or(0)
}

fn check_accounts(entry: &Bytes, request: &InternalRaftRequest, state: &State) -> Result<(), Limit> {
    // An entry may hold any bytes in a string, whereas this decodes it by the rules for a client's request.
    if let Err(DecodeError::Malformed {
        reason: depth::INVALID_UTF8,
        ..
    }) = depth::decode::<InternalRaftRequest>(entry.clone())
    {
        return Err(Limit::NameEncoding);
    }
    let user = request.auth_user_add.as_ref().map(|add| &add.name);
    if let Some(name) = user.or(request.auth_role_add.as_ref().map(|add| &add.name)) {
        arrival::check_name(name)?;
    }
    if arrival::adds_to_accounts(request) {
        arrival::check_account_space(state.accounts().stored_bytes())?;
    }
    Ok(())
}

/// Checks the peer URLs of a membership change. A removal and a promotion have none.
pub(super) fn check_membership(entry: &Bytes) -> Result<(), Limit> {
    let change = bounded::decode::<ConfChange>(entry.clone()).ok();
    let member = change.and_then(|change| serde_json::from_slice::<Member>(&change.context).ok());
    if let Some(member) = member.filter(|member| !member.peer_urls.is_empty()) {
        arrival::peer_urls(&member.peer_urls)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use ringd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp};
    use ringd_state_machine::state::lease::LessorConfig;
    use ringd_state_machine::state::read::NoPrefetchedValues;
    use ringd_state_machine::state::{ApplyProgress, CommittedEntry};
    use std::time::Duration;

    fn limits() -> MemberLimits {
        MemberLimits {
            budget: MemoryBudget::new(64 << 20, 1 << 20),
            available_memory: 128 << 20,
            max_request_bytes: 1 << 20,
            max_txn_ops: 128,
        }
    }

    fn txn(success: impl IntoIterator<Item = Request>) -> TxnRequest {
        let success = success.into_iter().map(|request| RequestOp { request: Some(request) });
        TxnRequest {
            success: success.collect(),
            ..TxnRequest::default()
        }
    }

    fn entry_of(txn: TxnRequest) -> InternalRaftRequest {
        InternalRaftRequest {
            txn: Some(txn),
            ..InternalRaftRequest::default()
        }
    }

    fn put(key: usize, value_bytes: usize) -> PutRequest {
        PutRequest {
            key: key.to_string().into(),
            value: vec![0; value_bytes].into(),
            ..PutRequest::default()
        }
    }

    fn state_with(keys: usize, value_bytes: usize) -> State {
        let mut state = State::new(LessorConfig::default());
        let entry = CommittedEntry {
            index: 1,
            term: 1,
            request: &entry_of(txn((0..keys).map(|key| Request::RequestPut(put(key, value_bytes))))),
            wants_response: false,
            now: Duration::ZERO,
        };
        let progress = state.apply(&entry, &NoPrefetchedValues, usize::MAX);
        assert!(matches!(progress, ApplyProgress::Done(_)));
        state
    }

    fn exceeded(limits: &MemberLimits, txn: TxnRequest, state: &State) -> Option<&'static str> {
        let request = entry_of(txn);
        let checked = limits.check(&request.encode_to_vec().into(), &request, state);
        checked.err().map(|limit| limit.name())
    }

    #[test]
    fn kept_values_are_limited_by_the_machine() {
        let state = state_with(17, 1 << 20);
        let keeping = |count| {
            txn((0..count).map(|key| {
                Request::RequestPut(PutRequest {
                    ignore_value: true,
                    ..put(key, 0)
                })
            }))
        };
        assert_eq!(exceeded(&limits(), keeping(15), &state), None);
        assert_eq!(exceeded(&limits(), keeping(17), &state), Some("kept_values"));
    }

    #[test]
    fn deletions_are_limited_by_the_machine() {
        let state = state_with(10_000, 0);
        let all = txn([Request::RequestDeleteRange(DeleteRangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            prev_kv: false,
        })]);
        let mut limits = limits();
        limits.budget.log_core.unstored_max = 1 << 10;
        assert_eq!(exceeded(&limits, all.clone(), &state), None);
        limits.budget.log_core.entry_peak_max = 0;
        assert_eq!(exceeded(&limits, all, &state), Some("deletions"));
    }

    #[test]
    fn many_tiny_operations_need_a_higher_max_txn_ops() {
        let state = state_with(1, 0);
        let repeat = |inner, count| txn(std::iter::repeat_n(Request::RequestTxn(inner), count));
        let tiny = repeat(repeat(txn([]), 400), 400);
        let mut limits = limits();
        assert_eq!(exceeded(&limits, repeat(txn([]), 400), &state), None);
        assert_eq!(exceeded(&limits, tiny.clone(), &state), Some("txn_elements"));
        limits.max_txn_ops = 60_000;
        assert_eq!(exceeded(&limits, tiny, &state), None);
    }
}
