//! Reports the state of a standby cluster and of fences, and logs its changes.

use super::LogCore;
use crate::log_core::mailbox::messages::{Reply, StandbyReport};
use ringd_proto::ringdpb::StandbyChangeRequest;
use ringd_state_machine::state::features::StoredFeature;

impl LogCore {
    pub(super) fn reply_with_standby(&mut self, core: usize, token: u64, with_accounts: bool) {
        let report = Box::new(self.standby_report(with_accounts));
        self.replies.send(core, Reply::Standby { token, report });
    }

    pub fn standby_report(&self, with_accounts: bool) -> StandbyReport {
        StandbyReport {
            state: self.state.standby().state().clone(),
            supporters: self.supporters(StoredFeature::Standby),
            unsupported: self.members_without(StoredFeature::Standby),
            accounts: with_accounts.then(|| self.state.accounts().export()),
        }
    }

    pub(super) fn log_standby_change(&self, change: &StandbyChangeRequest) {
        tracing::info!(
            action = change.action().as_str_name(),
            "other-cluster-id" = format_args!("{:x}", change.cluster_id),
            role = self.state.standby().role().name(),
            revision = self.state.readable().revision,
            "applied a change of the cluster's role or fences"
        );
    }
}
