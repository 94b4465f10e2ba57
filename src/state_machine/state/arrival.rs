//! The limits that ringd has and etcd lacks, which the member that receives a request checks before it proposes it.
//!
//! Apply must agree with etcd, so it checks none of them. `ringctl trial` calls these functions for the requests in
//! etcd's log, so a new limit on a proposal belongs here and into `ringctl/trial/refusals.rs`.

use crate::limits::TXN_VISITED_KEYS_MAX;
use crate::limits::arrival::{
    ACCOUNT_BYTES_MAX, ALARMS_MAX, MEMBER_URL_BYTES_MAX, MEMBER_URLS_MAX, TXN_KEPT_VALUES_PART, TXN_OPERATION_BYTES,
    TXN_RANGE_BYTES, TXN_STEPS_BYTES_MIN, TXN_UNRESERVED_BYTES,
};
use crate::mvcc::index::KeyIndexReader;
use crate::state::cost::TxnEstimate;
use crate::state::range::{RangeEvaluator, RangeResultKey, ResponseFieldSelection};
use ringd_config::urls::strict_url;
use ringd_proto::etcdserverpb::alarm_request::AlarmAction;
use ringd_proto::etcdserverpb::{AlarmRequest, InternalRaftRequest, RangeRequest};
use ringd_storage::limits::pages::KEY_MAX_BYTES;

/// Why a request is not proposed. `Display` returns the message that its client gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArrivalError {
    #[error(
        "etcdserver: request is too large: the transaction has more than {max} bytes in puts with ignore_value; \
         split it"
    )]
    KeptValues { max: u64 },
    #[error(
        "etcdserver: request is too large: the transaction has more than {TXN_VISITED_KEYS_MAX} keys in ranges \
         between its writes; split it"
    )]
    VisitedKeys,
    #[error(
        "etcdserver: request is too large: it needs more than the {max} bytes that --memory-budget leaves for reads; \
         request fewer keys at a time"
    )]
    ReadMemory { max: usize },
    #[error("etcdserver: name exceeds the limit of {KEY_MAX_BYTES} bytes")]
    LongName,
    #[error("etcdserver: users and roles exceed the limit of {ACCOUNT_BYTES_MAX} bytes; delete some first")]
    AccountsFull,
    #[error("etcdserver: {ALARMS_MAX} alarms are already raised; disarm some first")]
    TooManyAlarms,
    #[error("etcdserver: peer URLs exceed the limit of {MEMBER_URLS_MAX}, or {MEMBER_URL_BYTES_MAX} bytes")]
    TooManyPeerUrls,
    #[error("etcdserver: given member URLs are invalid")]
    InvalidPeerUrls,
}

/// Rejects a new user's or role's name that is too long for a key of the page file. Only names that come from etcd are
/// stored shortened.
pub fn check_name(name: &str) -> Result<(), ArrivalError> {
    if name.len() <= KEY_MAX_BYTES {
        Ok(())
    } else {
        Err(ArrivalError::LongName)
    }
}

/// Whether a logged request is one of those that [`check_account_space`] must admit.
pub fn adds_to_accounts(request: &InternalRaftRequest) -> bool {
    request.auth_user_add.is_some()
        || request.auth_user_grant_role.is_some()
        || request.auth_role_add.is_some()
        || request.auth_role_grant_permission.is_some()
}

/// Fails if users and roles of `stored_bytes` have reached their limit, so that nothing may be added to them.
pub fn check_account_space(stored_bytes: usize) -> Result<(), ArrivalError> {
    if stored_bytes < ACCOUNT_BYTES_MAX {
        Ok(())
    } else {
        Err(ArrivalError::AccountsFull)
    }
}

/// Fails if a client raises an alarm while too many are `raised` already.
pub fn check_alarm(request: &AlarmRequest, raised: usize) -> Result<(), ArrivalError> {
    if request.action == AlarmAction::Activate as i32 && raised >= ALARMS_MAX {
        return Err(ArrivalError::TooManyAlarms);
    }
    Ok(())
}

/// Validates peer URLs and returns their canonical form. An empty list or an invalid URL is rejected. etcd accepts both
/// in a `MemberUpdate`, and its other members then panic.
pub fn peer_urls(given: &[String]) -> Result<Vec<String>, ArrivalError> {
    if given.len() > MEMBER_URLS_MAX || given.iter().map(String::len).sum::<usize>() > MEMBER_URL_BYTES_MAX {
        return Err(ArrivalError::TooManyPeerUrls);
    }
    let urls = given.iter().map(|text| strict_url(text).map(|url| url.text));
    let urls = urls.collect::<Result<Vec<String>, _>>().ok();
    urls.filter(|urls| !urls.is_empty())
        .ok_or(ArrivalError::InvalidPeerUrls)
}

/// The memory of a member that limits a transaction, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct TxnMemoryLimits {
    /// That of the container or the machine.
    pub available: u64,
    /// The most that one read may reserve.
    pub read_max: usize,
}

/// Fails if a transaction is too costly to be applied at once after `revision`. Returns the memory to reserve for its
/// response, if it needs any, which may yet turn out too large when it is measured.
pub fn check_txn(
    estimate: &TxnEstimate<'_>,
    revision: i64,
    limits: TxnMemoryLimits,
) -> Result<Option<TxnResponseMemory>, ArrivalError> {
    let max = limits.available / TXN_KEPT_VALUES_PART;
    if estimate.kept_bytes as u64 > max {
        return Err(ArrivalError::KeptValues { max });
    }
    let memory = TxnResponseMemory::of(estimate, revision, limits.read_max)?;
    if estimate.visited_keys() > TXN_VISITED_KEYS_MAX {
        return Err(ArrivalError::VisitedKeys);
    }
    Ok(memory)
}

/// The memory that a writing transaction's response needs.
#[derive(Default)]
pub struct TxnResponseMemory {
    /// For the key-values of the ranges between writes.
    held_bytes: usize,
    /// For the steps of the response, and for new keys of the transaction that those ranges may find.
    other_bytes: usize,
    /// The ranges that hold their keys, whose lengths only a scan can tell.
    unmeasured: Vec<RangeRequest>,
}

impl TxnResponseMemory {
    /// Fails if the response at `revision` needs more than `max` bytes. `None` if it needs no reservation.
    fn of(estimate: &TxnEstimate<'_>, revision: i64, max: usize) -> Result<Option<TxnResponseMemory>, ArrivalError> {
        let step_bytes =
            estimate.reading_operations * TXN_RANGE_BYTES + estimate.other_operations * TXN_OPERATION_BYTES;
        let mut memory = TxnResponseMemory {
            other_bytes: step_bytes,
            ..Default::default()
        };
        for range in &estimate.held_ranges {
            let run = RangeEvaluator::resolved(range.request, revision, revision);
            memory.other_bytes += range.new_bytes;
            if run.projection() != ResponseFieldSelection::FromIndex {
                memory.held_bytes += range.keys.min(run.top_rows().unwrap_or(usize::MAX)) * size_of::<RangeResultKey>();
            } else if range.keys > 0 {
                memory.unmeasured.push(range.request.clone());
            }
        }
        if step_bytes > max.max(TXN_STEPS_BYTES_MIN) || memory.held_bytes > max {
            return Err(ArrivalError::ReadMemory { max });
        }
        Ok((memory.bytes_to_reserve().is_some() || !memory.unmeasured.is_empty()).then_some(memory))
    }

    /// The memory of this estimate itself.
    pub fn size(&self) -> usize {
        size_of_val(&self.unmeasured[..])
    }

    /// The ranges that must go through [`Self::measure`] before the estimate is complete.
    pub fn take_unmeasured(&mut self) -> Vec<RangeRequest> {
        std::mem::take(&mut self.unmeasured)
    }

    /// Counts up to `rows` more keys of a range, and returns whether that was its end. Fails once the results of the
    /// ranges take more than `max` bytes.
    pub fn measure(
        &mut self,
        run: &mut RangeEvaluator,
        keys: &impl KeyIndexReader,
        rows: usize,
        max: usize,
    ) -> Result<bool, ArrivalError> {
        let is_done = run.step_within(keys, rows);
        // A range that keeps only its top key-values needs them until its end.
        if is_done || run.top_rows().is_none() {
            self.held_bytes += run.take_unsorted_rows().iter().map(RangeResultKey::size).sum::<usize>();
        }
        if self.held_bytes > max {
            return Err(ArrivalError::ReadMemory { max });
        }
        Ok(is_done)
    }

    /// `None` if the response is too small for a reservation.
    pub fn bytes_to_reserve(&self) -> Option<usize> {
        Some(self.held_bytes + self.other_bytes).filter(|bytes| *bytes > TXN_UNRESERVED_BYTES)
    }
}
