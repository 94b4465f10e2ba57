//! The simulated operator: transfers leadership, adds learners, promotes them, and removes members.

use crate::cluster::SimulatedCluster;
use crate::cluster::member::{Member, member_record};
use ringd_log_core::mailbox::messages::{MemberChange, MemberChangeError, Reply, Request};
use ringd_state_machine::state::members::Member as MemberRecord;

const MEMBERS_MAX: usize = 6;
/// Voters are only removed while there are more than this.
const VOTERS_MIN: usize = 3;

impl SimulatedCluster {
    pub(super) fn send_admin_request(&mut self, member: u64, request: impl FnOnce(u64) -> Request) {
        let token = self.next_token();
        let now_us = self.now_us;
        let target = self.members.get_mut(&member).expect("the member is up");
        target.requests.push(request(token));
        target.wake(now_us);
    }

    /// A member that considers itself the leader, and its view of the membership.
    pub(in crate::cluster) fn membership(&mut self) -> Option<(u64, Vec<MemberRecord>)> {
        let leader = self.leading().last().copied()?;
        let core = self.members[&leader].core.as_ref()?;
        Some((leader, core.state().members().iter().cloned().collect()))
    }

    pub(in crate::cluster) fn move_leadership(&mut self) {
        let Some((leader, members)) = self.membership() else {
            return;
        };
        let to = members[self.random.below(members.len() as u64) as usize].id;
        self.send_admin_request(leader, |token| Request::MoveLeader { token, to });
    }

    pub(in crate::cluster) fn change_membership(&mut self) {
        let Some((leader, members)) = self.membership() else {
            return;
        };
        let learner = members.iter().find(|member| member.is_learner).map(|member| member.id);
        let voters: Vec<u64> = members
            .iter()
            .filter(|member| !member.is_learner)
            .map(|member| member.id)
            .collect();
        let change = match (learner, self.random.below(3)) {
            (Some(id), 0..2) => MemberChange::Promote(id),
            (Some(id), _) => MemberChange::Remove(id),
            (None, 0) if voters.len() > VOTERS_MIN => {
                MemberChange::Remove(voters[self.random.below(voters.len() as u64) as usize])
            }
            (None, _) if members.len() < MEMBERS_MAX => {
                let id = 1 + self.members.keys().last().copied().unwrap_or_default();
                MemberChange::Add(MemberRecord {
                    name: String::new(),
                    is_learner: true,
                    ..member_record(id)
                })
            }
            _ => return,
        };
        // Only the leader can promote; any member accepts the other changes.
        let target = match &change {
            MemberChange::Promote(_) => leader,
            _ => self.pick_member().unwrap_or(leader),
        };
        // As in the server, the leader first polls the learner for its profile.
        if let MemberChange::Promote(id) = change
            && self.plan.roles.is_some()
            && !self.poll_profile(leader, id)
        {
            return;
        }
        self.request_change(target, change);
    }

    /// Asks for a voter instead if the leader's flags must make it a learner.
    pub(super) fn add_learner(&mut self, leader: u64, id: u64) {
        let member = MemberRecord {
            name: String::new(),
            is_learner: self.plan.roles.is_none_or(|roles| !roles.flags(leader).adds_learners),
            ..member_record(id)
        };
        self.request_change(leader, MemberChange::Add(member));
    }

    pub(in crate::cluster) fn request_change(&mut self, target: u64, change: MemberChange) {
        let pending = change.clone();
        self.send_admin_request(target, |token| Request::ChangeMembers {
            token,
            id: token,
            change,
            reachable: None,
            based_on: None,
        });
        self.pending_changes.insert(self.tokens, pending);
    }

    /// Counts successful admin operations, and checks that every new member starts as a learner.
    pub(in crate::cluster) fn on_admin_reply(&mut self, token: u64, reply: &Reply) -> Result<(), String> {
        match (reply, self.pending_changes.remove(&token)) {
            (Reply::LeaderMoved { result: Ok(()), .. }, _) => self.report.transfers += 1,
            (Reply::Members { result: Ok(_), .. }, Some(MemberChange::Promote(_))) => self.report.promoted += 1,
            (Reply::Members { result: Ok(_), .. }, Some(MemberChange::Remove(_))) => self.report.removed += 1,
            (
                Reply::Members {
                    result: Ok(members), ..
                },
                Some(MemberChange::Add(added)),
            ) if members.iter().any(|member| member.id == added.id && !member.is_learner) => {
                return Err(format!("member {} was added as a voter", added.id));
            }
            (Reply::Members { result, .. }, _) if *result == Err(MemberChangeError::ReadOnlyReplica) => {
                self.report.replica_promotions_refused += 1
            }
            _ => {}
        }
        Ok(())
    }

    /// Starts every member that has been added, whether or not the operator got a response.
    pub(in crate::cluster) fn start_added_members(&mut self) -> Result<(), String> {
        let mut added: Vec<u64> = Vec::new();
        for member in self.members.values() {
            let Some(core) = &member.core else { continue };
            let known = core.state().members().iter().map(|other| other.id);
            added.extend(known.filter(|id| !self.members.contains_key(id)));
        }
        added.sort_unstable();
        added.dedup();
        for id in added {
            self.report.joined += 1;
            let member = Member::new(id, &[], &self.plan, &mut self.random);
            self.members.insert(id, member);
            self.start(id)?;
            if self.plan.roles.is_some() && !self.is_scripted && self.one_in(3) {
                // The new learner responds to heartbeats long before it has caught up.
                let member = self.members.get_mut(&id).expect("the member exists");
                member.disk.set_delay_us(1_500_000..2_500_000);
            }
        }
        Ok(())
    }
}
