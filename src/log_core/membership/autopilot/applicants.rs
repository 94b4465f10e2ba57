//! The joining members that have recently asked this leader to add them. They repeat their requests, so nothing is
//! stored on disk.

use crate::assembly::presence::Applicant;
use crate::limits::APPLICANTS_MAX;
use ringd_state_machine::state::members::Members;
use std::time::Duration;

/// For how long a leader remembers a request to join.
const APPLICATION_LIFETIME: Duration = Duration::from_secs(5);

/// The applicants in the order of their first requests, each with the time of its last.
#[derive(Default)]
pub(super) struct Applicants(Vec<(Applicant, Duration)>);

impl Applicants {
    /// Records a request. It supersedes an earlier one for the same seat.
    pub(super) fn insert(&mut self, applicant: Applicant, now: Duration) {
        let record = applicant.seat.voter(applicant.id);
        let earlier = self.iter().position(|other| other.seat.is_held_by(&record));
        match earlier {
            Some(at) => self.0[at] = (applicant, now),
            None if self.0.len() < APPLICANTS_MAX => self.0.push((applicant, now)),
            None => {}
        }
    }

    /// Forgets the requests that have expired or were granted.
    pub(super) fn retain(&mut self, members: &Members, now: Duration) {
        self.0.retain(|(applicant, at)| {
            now < *at + APPLICATION_LIFETIME && members.get(applicant.id).is_none() && !members.is_removed(applicant.id)
        });
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Applicant> {
        self.0.iter().map(|(applicant, _)| applicant)
    }

    pub(super) fn get(&self, id: u64) -> Option<&Applicant> {
        self.iter().find(|applicant| applicant.id == id)
    }
}
