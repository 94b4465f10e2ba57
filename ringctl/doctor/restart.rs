//! A member's own report on its next restart, from `/debug/restart`.

use super::probe::{Access, Fact, Probe, Unknown, by};
use super::text::clean;
use std::collections::BTreeMap;
use tokio::time::Instant;

#[derive(serde::Deserialize)]
pub(crate) struct RestartReport {
    id: String,
    /// What is wrong with its files; `None` if its disk did not respond.
    files: Option<Vec<String>>,
    /// By member ID, why a new connection to that peer failed, if it did.
    peers: BTreeMap<String, Option<String>>,
    /// By member ID, the seconds of the fastest round trip on that connection. An older ringd omits this.
    pub round_trips: Option<BTreeMap<String, f64>>,
}

impl RestartReport {
    pub(super) async fn fetch(access: &Access, probe: &Probe, deadline: Instant) -> Fact<RestartReport> {
        // A server without this series would only respond with 404.
        if probe.metrics()?.value("ringd_member_state").is_none() {
            return Err(Unknown::unreported());
        }
        let response = by(deadline, probe.contact.origin.get(&access.connector, "/debug/restart")).await?;
        let report: RestartReport = serde_json::from_str(&response.body).map_err(|_| Unknown::new("invalid JSON"))?;
        if report.id != format!("{:x}", probe.id) {
            return Err(Unknown::new("several members share its URL"));
        }
        Ok(report)
    }

    pub(super) fn file_problems(&self) -> Fact<Vec<String>> {
        let problems = self.files.as_ref().ok_or(Unknown::new("its disk did not respond"))?;
        Ok(problems.iter().map(clean).collect())
    }

    pub(super) fn dial_error(&self, peer: u64) -> Fact<Option<String>> {
        let result = self.peers.get(&format!("{peer:x}"));
        let result = result.ok_or_else(|| Unknown::new(format!("it does not know member {peer:x} yet")))?;
        Ok(result.as_ref().map(clean))
    }
}
