//! The planner's choices among members that have alarms or are out of space.

use super::*;
use crate::assembly::presence::Seat;
use crate::mailbox::profile::SpaceShortage;
use AutopilotAction::{PromoteLearner, PromoteStandby, RemoveVoter, TransferLeadership};
use ringd_config::membership::LearnerRole;
use ringd_proto::etcdserverpb::{AlarmMember, AlarmType};
use ringd_state_machine::state::alarm::Alarms;
use ringd_state_machine::state::members::Member;

const NOW: Duration = Duration::from_secs(100);

#[derive(Clone, Copy, Debug)]
enum Defect {
    Alarm(AlarmType),
    Lacks(SpaceShortage),
    /// All that an older release reports of a full disk.
    Declines,
}

const DEFECTS: [Defect; 6] = [
    Defect::Alarm(AlarmType::Corrupt),
    Defect::Alarm(AlarmType::Nospace),
    Defect::Lacks(SpaceShortage::Disk),
    Defect::Lacks(SpaceShortage::Quota),
    Defect::Lacks(SpaceShortage::Index),
    Defect::Declines,
];

/// What leader 1 knows of voters 1 to 3, and of learners 4 and 5.
#[derive(Default)]
struct Situation {
    role: Option<LearnerRole>,
    /// Whether a voter's priority is its ID.
    has_priorities: bool,
    silent: &'static [u64],
    /// Whether voter 3 was removed for learner 4.
    has_vacancy: bool,
    vacant_for: Duration,
    /// Whether member 6 asks to join.
    has_applicant: bool,
}

impl Situation {
    /// The action, and the member that the obstacle names, if the members `unfit` have `defect`.
    fn plan(&self, unfit: &[u64], defect: Defect) -> (Option<AutopilotAction>, Option<u64>) {
        let config = MembershipConfig {
            promotes_learners: true,
            assembles: self.has_applicant,
            stable_time: Duration::from_secs(5),
            standby_delay: Duration::from_secs(1),
            ..MembershipConfig::default()
        };
        let mut members = Members::default();
        let mut alarms = Alarms::default();
        let mut profiles = Profiles::new(Profile::new(1, &config));
        for id in 1..=5 {
            let is_learner = id > 3;
            members.add(Member {
                id,
                is_learner,
                ..Member::default()
            });
            let mut profile = Profile::new(id, &config);
            profile.assembles = false;
            profile.learner_role = self.role;
            profile.leader_priority = if self.has_priorities { id as u32 } else { 0 };
            match unfit.contains(&id).then_some(defect) {
                Some(Defect::Alarm(alarm)) => alarms.restore(&AlarmMember {
                    member_id: id,
                    alarm: alarm as i32,
                }),
                Some(Defect::Lacks(lacks)) => profile.space.lacks = Some(lacks),
                Some(Defect::Declines) => profile.declines_leadership = true,
                None => {}
            }
            profiles.insert(profile, &members, NOW);
        }
        if self.has_vacancy {
            members.remove(3);
            members.record_vacancy(4, 3);
        }
        let mut applicants = Applicants::default();
        if self.has_applicant {
            let seat = Seat {
                name: "six".to_string(),
                peer_urls: Vec::new(),
            };
            applicants.insert(
                Applicant {
                    cluster_id: 1,
                    id: 6,
                    seat,
                },
                NOW,
            );
        }
        let planner = MembershipChangePlanner {
            config: &config,
            members: &members,
            alarms: &alarms,
            profiles: &profiles,
            observations: &Observations::of(1, &[2, 3, 4, 5], self.silent, NOW),
            backoff: &LeadershipBackoff::default(),
            applicants: &applicants,
            learners_max: 2,
            vacant_for: self.vacant_for,
            now: NOW,
        };
        let (action, obstacle) = planner.plan();
        (action, obstacle.map(|(_, member)| member))
    }

    /// Asserts that `action` goes to `first`, or else to `second`, or else waits.
    fn assert_order(&self, [first, second]: [u64; 2], action: impl Fn(u64) -> AutopilotAction) {
        for defect in DEFECTS {
            assert_eq!(self.plan(&[second], defect).0, Some(action(first)), "{defect:?}");
            assert_eq!(self.plan(&[first], defect).0, Some(action(second)), "{defect:?}");
            let waits = (None, Some(first.min(second)));
            assert_eq!(self.plan(&[first, second], defect), waits, "{defect:?}");
        }
    }
}

#[test]
fn unfit_learner_is_not_promoted() {
    Situation::default().assert_order([4, 5], |learner| PromoteLearner { learner });
}

#[test]
fn no_voter_is_removed_for_an_unfit_standby() {
    let situation = Situation {
        role: Some(LearnerRole::Standby),
        silent: &[3],
        ..Situation::default()
    };
    situation.assert_order([4, 5], |standby| RemoveVoter { voter: 3, standby });
}

#[test]
fn unfit_standby_does_not_fill_its_vacancy() {
    let situation = Situation {
        role: Some(LearnerRole::Standby),
        has_vacancy: true,
        ..Situation::default()
    };
    situation.assert_order([4, 5], |standby| PromoteStandby { standby, voter: 3 });
}

#[test]
fn leadership_passes_over_an_unfit_preferred_voter() {
    let situation = Situation {
        role: Some(LearnerRole::ReadOnly),
        has_priorities: true,
        ..Situation::default()
    };
    situation.assert_order([3, 2], |to| TransferLeadership { to });
}

#[test]
fn vacancy_goes_to_an_applicant_until_the_standbys_delay_has_passed() {
    let plan = |has_vacancy, vacant_for| {
        let situation = Situation {
            role: Some(LearnerRole::Standby),
            has_applicant: true,
            has_vacancy,
            vacant_for,
            ..Situation::default()
        };
        situation.plan(&[], Defect::Declines).0
    };
    assert_eq!(
        plan(true, Duration::ZERO),
        Some(AutopilotAction::AddApplicant { applicant: 6 })
    );
    assert_eq!(plan(true, Duration::MAX), Some(PromoteStandby { standby: 4, voter: 3 }));
    assert_eq!(
        plan(false, Duration::ZERO),
        None,
        "a fourth voter would raise the quorum"
    );
}
