//! Each member's flags for automatic membership changes. They depend only on the seed and the member's ID, so they draw
//! nothing from the simulation's random stream.

use ringd_config::membership::{LearnerRole, MembershipConfig};
use ringd_disk::medium::SeededRng;
use std::time::Duration;

/// `--member-max-lag` of every member.
pub const MAX_LAG: Duration = Duration::from_millis(500);
/// `--member-stable-time` of every member.
pub const STABLE_TIME: Duration = Duration::from_secs(1);
/// `--max-learners` of every member.
pub const LEARNERS_MAX: usize = 3;

/// Assigns the flags for automatic membership changes to the simulated members.
#[derive(Clone, Copy, Debug)]
pub struct RolePlan {
    /// `None` in a script, where all members have the flags and the same priority.
    pub seed: Option<u64>,
    /// The role of the members that join in a script.
    pub scripted_role: Option<LearnerRole>,
    /// The number of initial members, which have no learner role.
    pub initial_members: u64,
    /// For the injected bug `VoterFirst`: members run without `--add-members-as-learners`, although `flags` includes
    /// it.
    pub drops_learner_first: bool,
}

impl RolePlan {
    /// The profile of member `id`. For a third of the seeds, half of the members have none but their role.
    pub fn flags(&self, id: u64) -> MembershipConfig {
        let scripted = MembershipConfig {
            assembles: self.seed.is_none() && id <= self.initial_members,
            adds_learners: true,
            promotes_learners: true,
            learner_role: self.scripted_role.filter(|_| id > self.initial_members),
            standby_delay: Duration::from_secs(3),
            leader_priority: 0,
            max_lag: MAX_LAG,
            stable_time: STABLE_TIME,
        };
        let Some(seed) = self.seed else { return scripted };
        let mut random = SeededRng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (id << 32));
        let roles = [
            Some(LearnerRole::Standby),
            Some(LearnerRole::Standby),
            Some(LearnerRole::ReadOnly),
            None,
        ];
        let learner_role = roles[random.below(4) as usize].filter(|_| id > self.initial_members);
        let has_flags = random.coin() || !seed.is_multiple_of(3);
        let may_lead = has_flags && learner_role != Some(LearnerRole::ReadOnly);
        MembershipConfig {
            adds_learners: has_flags,
            promotes_learners: has_flags,
            learner_role,
            standby_delay: Duration::from_millis([1_200, 3_000][random.below(2) as usize]),
            leader_priority: if may_lead { random.below(3) as u32 } else { 0 },
            ..scripted
        }
    }

    /// Whether member `id` runs as a read-only replica.
    pub fn is_read_only(&self, id: u64) -> bool {
        self.flags(id).learner_role == Some(LearnerRole::ReadOnly)
    }
}
