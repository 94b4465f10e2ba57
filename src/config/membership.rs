//! The flags for automatic membership changes, learner roles and leader preference. All features are off by default.

use super::directories::DirectoryConfig;
use super::raw::RawConfig;
use super::{ConfigError, boolean, cluster, duration, unsigned};
use crate::limits::MEMBER_LAG_MAX;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The purpose of a learner that is not waiting to be promoted (`--learner-role`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LearnerRole {
    /// Replaces a voter that has been unreachable for `--standby-delay`.
    Standby,
    /// Serves reads and watches, and is never promoted.
    ReadOnly,
}

/// The validated membership flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MembershipConfig {
    /// `--initial-cluster-state=auto`.
    pub assembles: bool,
    /// `--add-members-as-learners`.
    pub adds_learners: bool,
    /// `--auto-promote-learners`.
    pub promotes_learners: bool,
    /// `--learner-role`.
    pub learner_role: Option<LearnerRole>,
    /// `--standby-delay`.
    pub standby_delay: Duration,
    /// `--leader-priority`.
    pub leader_priority: u32,
    /// `--member-max-lag`: a member is caught up if it has every entry that was committed this long ago.
    pub max_lag: Duration,
    /// `--member-stable-time`: how long a member must stay caught up before it gets a vote or the leadership.
    pub stable_time: Duration,
}

impl MembershipConfig {
    /// Parses the membership flags. The error lists every conflict between them.
    pub(super) fn from_raw(raw: &RawConfig) -> Result<MembershipConfig, ConfigError> {
        let learner_role = match raw.get("learner-role") {
            "none" => None,
            "standby" => Some(LearnerRole::Standby),
            "read-only" => Some(LearnerRole::ReadOnly),
            text => {
                let problem = format!("--learner-role: {text:?} is not one of none, standby, read-only");
                return Err(ConfigError::new(problem));
            }
        };
        let priority = unsigned(raw, "leader-priority")?;
        let too_large = |_| ConfigError::new(format!("--leader-priority: {priority} is above {}", u32::MAX));
        let config = MembershipConfig {
            assembles: cluster::is_auto(raw),
            adds_learners: boolean(raw, "add-members-as-learners")?,
            promotes_learners: boolean(raw, "auto-promote-learners")?,
            learner_role,
            standby_delay: duration(raw, "standby-delay")?,
            leader_priority: u32::try_from(priority).map_err(too_large)?,
            max_lag: duration(raw, "member-max-lag")?,
            stable_time: duration(raw, "member-stable-time")?,
        };
        ConfigError::check_all(&[config.contradictions(raw)?, config.invalid_times(raw)?].concat())?;
        Ok(config)
    }

    fn contradictions(&self, raw: &RawConfig) -> Result<Vec<String>, ConfigError> {
        let mut problems = Vec::new();
        let role = format!("--learner-role={}", raw.get("learner-role"));
        let needs_learners = [
            ("--initial-cluster-state=auto", self.assembles),
            ("--add-members-as-learners", self.adds_learners),
            ("--auto-promote-learners", self.promotes_learners),
            (&role, self.learner_role.is_some()),
        ];
        if unsigned(raw, "max-learners")? == 0 {
            let flags = needs_learners.iter().filter(|(_, is_set)| *is_set);
            problems.extend(flags.map(|(flag, _)| format!("{flag} contradicts --max-learners=0, which allows none")));
        }
        let is_read_only = self.learner_role == Some(LearnerRole::ReadOnly);
        if is_read_only && self.leader_priority > 0 {
            problems.push(format!("{role} contradicts --leader-priority: a replica never leads"));
        }
        if is_read_only && boolean(raw, "force-new-cluster")? {
            problems.push(format!("{role} contradicts --force-new-cluster: a replica never votes"));
        }
        let DirectoryConfig { data, wal } = DirectoryConfig::from_raw(raw);
        let may_be_initial = self.assembles || !cluster::exists(raw)? && !cluster::has_run(&data, &wal);
        if self.learner_role.is_some() && may_be_initial {
            let state = raw.get("initial-cluster-state");
            problems.push(format!(
                "{role} contradicts --initial-cluster-state={state}: the initial members are voters; run \
                 `member add --learner` and start with --initial-cluster-state=existing"
            ));
        }
        if raw.is_set("standby-delay") && self.learner_role != Some(LearnerRole::Standby) {
            problems.push("--standby-delay requires --learner-role=standby; set both on the standby".to_string());
        }
        Ok(problems)
    }

    fn invalid_times(&self, raw: &RawConfig) -> Result<Vec<String>, ConfigError> {
        let mut problems = Vec::new();
        let election_ms = unsigned(raw, "election-timeout")?;
        if self.learner_role == Some(LearnerRole::Standby) && self.standby_delay.as_millis() <= election_ms.into() {
            let delay = raw.get("standby-delay");
            problems.push(format!(
                "--standby-delay[{delay}] must be longer than --election-timeout[{election_ms}ms]"
            ));
        }
        if self.max_lag.is_zero() || self.max_lag > MEMBER_LAG_MAX {
            let lag = raw.get("member-max-lag");
            let most = MEMBER_LAG_MAX.as_secs();
            problems.push(format!(
                "--member-max-lag must be >0 and at most {most}s (set to {lag})"
            ));
        }
        if self.stable_time.is_zero() {
            let time = raw.get("member-stable-time");
            problems.push(format!("--member-stable-time must be >0 (set to {time})"));
        }
        Ok(problems)
    }
}
