//! Predicts what a write would store if it were the next entry, so that one which apply refuses raises no alarm.
//!
//! Nothing replicated depends on the result: other entries may come first, and only apply decides.

use crate::mvcc::index::NEWEST;
use crate::mvcc::revision::Revision;
use crate::mvcc::window::EventWindowSnapshot;
use crate::state::apply_quotas::planned_writes;
use crate::state::compare::{TxnRangeCompareEvaluator, has_sliced};
use crate::state::error::StateError;
use crate::state::plan::{TxnStep, value_of};
use crate::state::prefix_quotas::PlannedWrite;
use crate::state::read::Records;
use crate::state::standby::encoded::is_shrinking;
use crate::state::{State, cost};
use ringd_proto::etcdserverpb::{InternalRaftRequest, PutRequest, TxnRequest};

struct RecentRecords(EventWindowSnapshot);

impl Records for RecentRecords {
    fn record(&self, revision: Revision) -> Option<&[u8]> {
        self.0.get(revision).map(|record| record.stored())
    }

    fn owned_record(&self, revision: Revision) -> Option<bytes::Bytes> {
        self.0.stored_bytes(revision)
    }
}

/// What a write would do as the next entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Forecast {
    /// The bytes that it would store: 0 if it is refused, or takes a branch without puts. `None` if that depends on a
    /// value on the disk or on a range of keys, which only apply may wait for.
    pub bytes: Option<usize>,
    /// Whether it is known to put a key that does not exist.
    pub creates_keys: bool,
    /// See [`State::is_shrinking_batch`].
    pub is_shrinking: bool,
}

impl State {
    pub fn forecast(&self, request: &InternalRaftRequest) -> Forecast {
        let mut forecast = match self.try_forecast(request) {
            Ok(forecast) => forecast,
            Err(StateError::MissingRecord(_)) => Forecast::default(),
            Err(_) => self.forecast_puts([]),
        };
        forecast.is_shrinking = self.is_shrinking_batch(request);
        forecast
    }

    /// Whether `request` is a replicator's batch that a standby cluster needs in order to shrink: it puts nothing, or
    /// it compacts. A part counts as one, because only the last part shows what the changes are.
    pub fn is_shrinking_batch(&self, request: &InternalRaftRequest) -> bool {
        let compacted = self.compaction.compact_revision().max(0);
        let append = request.standby.as_ref().and_then(|standby| standby.append.as_ref());
        append.is_some_and(|append| {
            append.is_partial || is_shrinking(&self.standby.joined_with(&append.changes), compacted) == Ok(true)
        })
    }

    fn try_forecast(&self, request: &InternalRaftRequest) -> Result<Forecast, StateError> {
        if self.standby.is_active() {
            self.standby.admit(request, &self.lessor)?;
        }
        self.check_alarms(request)?;
        self.check_permission(request)?;
        let is_stored = if let Some(put) = &request.put {
            let records = RecentRecords(self.window.view());
            let comparing = TxnRangeCompareEvaluator::default();
            let inherited = self.planner(&records, &comparing, |planner| planner.check_put(put))?;
            let key = &put.key[..];
            let value = &value_of(put, inherited.as_ref())[..];
            let writes = std::iter::once(PlannedWrite::Put { key, value });
            return Ok(self.forecast_puts(self.quotas.has_space_for(self.keys(), writes).then_some(put)));
        } else if let Some(txn) = &request.txn {
            return self.forecast_txn(txn);
        } else if let Some(grant) = &request.lease_grant {
            self.lessor.check_grant(grant.id, grant.ttl).is_ok()
        } else if let Some(append) = request.standby.as_ref().and_then(|standby| standby.append.as_ref()) {
            if let Some(permissions) = self.accounts.permissions() {
                permissions.proposer(request).may_administer()?;
            }
            let state = self.standby.state();
            let source = state.source.as_ref().filter(|_| state.epoch == append.epoch);
            source.is_some_and(|source| append.sequence > source.sequence)
        } else {
            false
        };
        Ok(Forecast {
            bytes: Some(usize::from(is_stored) * cost::of_fixed(request).stored_bytes),
            ..Forecast::default()
        })
    }

    fn forecast_txn(&self, txn: &TxnRequest) -> Result<Forecast, StateError> {
        let records = RecentRecords(self.window.view());
        let comparing = TxnRangeCompareEvaluator::default();
        if has_sliced(txn) {
            return Ok(Forecast::default());
        }
        let steps = self.planner(&records, &comparing, |planner| planner.plan(txn))?;
        let is_stored = self.quotas.has_space_for(self.keys(), planned_writes(&steps));
        Ok(self.forecast_puts(steps.iter().filter_map(|step| match step {
            TxnStep::Put { request, .. } if is_stored => Some(&**request),
            _ => None,
        })))
    }

    /// The forecast of a write that makes exactly these puts.
    fn forecast_puts<'a>(&self, puts: impl IntoIterator<Item = &'a PutRequest>) -> Forecast {
        let mut bytes = 0;
        let mut creates_keys = false;
        for put in puts {
            bytes += cost::of_put(put, self.keys()).stored_bytes;
            creates_keys |= self.keys().get(&put.key, NEWEST).is_none();
        }
        Forecast {
            bytes: Some(bytes),
            creates_keys,
            is_shrinking: false,
        }
    }
}
