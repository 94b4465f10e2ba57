//! Fuzz targets that drive a whole member, which runs on threads of this process so that its coverage guides them.
//!
//! An input is a short program of choices. Its first byte selects the member with or without authentication. A start
//! costs far more than an input, so a member serves a series of inputs. The series ends with a replay: a second member
//! starts on the files that a crash would have left, and must reach the same state.
//!
//! A finding is a panic, an exit, a request without a response, a replay that differs, or a cost out of proportion
//! (`cost`). It may depend on earlier inputs, so the member's directory keeps its series.

mod connections;
mod cost;
mod grpc;
mod http;
mod peers;
mod requests;
mod series;
mod server;
mod wire;

use super::protobuf::{self, Choices};
use series::Series;
use std::sync::Mutex;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// Calls on keys, leases, watches, locks and elections, and all calls without root's permission.
    Data,
    /// All calls, including those that change users, members, alarms and quotas.
    Admin,
    /// A replicator's batches, and then any calls, on a standby cluster.
    Standby,
    /// A connection from its handshake to its close.
    Connections,
    /// The routes of the peer port.
    Peers,
}

impl Target {
    /// Whether an input has the right to make the member refuse writes.
    fn is_privileged(self) -> bool {
        matches!(self, Target::Admin | Target::Standby | Target::Peers)
    }
}

/// The series without and with authentication.
static SERIES: Mutex<[Option<Series>; 2]> = Mutex::new([None, None]);

/// Runs one input. An empty one ends the series.
pub fn run(target: Target, input: &[u8]) {
    let mut all = SERIES.lock().expect("no earlier finding");
    if input.is_empty() {
        return all.iter_mut().filter_map(Option::take).for_each(Series::replay);
    }
    let choices = &mut Choices(input);
    let has_auth = choices.one_in(2);
    let slot = &mut all[usize::from(has_auth)];
    let series = slot.get_or_insert_with(|| Series::start(target, has_auth));
    series.record(input);
    cost::begin();
    match target {
        Target::Data | Target::Admin | Target::Standby => requests::run(series, choices),
        Target::Connections => connections::run(series, choices),
        Target::Peers => peers::run(series, choices),
    }
    let accepts_writes = series.probe();
    series.traffic += cost::end();
    if let Some(series) = slot.take_if(|series| !accepts_writes || series.is_long()) {
        series.replay();
    }
}
