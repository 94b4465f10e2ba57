//! Plays the operator of members with `--initial-cluster-state=auto`, who makes mistakes and then follows their advice.
//! With an [`Act`], the members have etcd's flags instead, and are restored, recovered and moved.
//!
//! The other cluster runs know members by ID and have one history. Here a site has hosts, known by address, because a
//! copied volume duplicates an ID, and a restore or a recovery forks the history. A run is a list of [`Incident`]s,
//! which a failure prints as a script. `checks` states the invariants.

mod acts;
mod advice;
mod checks;
mod clients;
mod host;
mod incidents;
mod listed;
mod operator;
mod process;
mod rounds;
mod state;
mod transport;
mod volumes;

use super::{InjectedBug, SimulationFailure};
pub use acts::{Act, draw_acts};
pub use incidents::{Incident, UnknownPeer, draw_incidents};
use state::Site;
pub use state::SiteStats;

/// Runs the incidents on a site without any data.
pub fn run(seed: u64, canary: InjectedBug, incidents: &[Incident]) -> Result<SiteStats, SimulationFailure> {
    ringd_injected_bugs::inject(canary.server_bug());
    let mut site = Site::new(seed, canary);
    let result = incidents.iter().try_for_each(|incident| site.cause(*incident));
    match result.and_then(|()| site.check_copies()) {
        Ok(()) => Ok(site.stats),
        Err(reason) => Err(SimulationFailure {
            seed,
            reason: format!("{reason}\n{incidents:?}\n{}", site.describe()),
        }),
    }
}
