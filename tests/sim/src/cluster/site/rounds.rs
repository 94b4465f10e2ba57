//! The rounds in which a process asks its peers and takes the production planner's step, as `server::assembly` does.

use super::host::{Phase, host_of, seat};
use super::state::{Site, TICK_US};
use super::transport::{Link, PROXY_BODY};
use ringd_log_core::assembly::obstacle::Obstacle;
use ringd_log_core::assembly::plan::{JoiningStep, MemberStep};
use ringd_log_core::assembly::presence::{JoiningMember, MemberReport, Presence};
use ringd_log_core::assembly::volume::MemberVolume;
use ringd_log_core::boot::backup;
use ringd_log_core::mailbox::messages::Request;

impl Site {
    /// Asks a host's peers, or acts on their responses, which are outdated by then.
    pub fn drive_round(&mut self, host: usize) -> Result<(), String> {
        if self.now_us < self[host].process.next_us {
            return Ok(());
        }
        let has_asked = std::mem::take(&mut self[host].process.has_asked);
        match self[host].presence() {
            None | Some(Presence::Removed) => return Ok(()),
            Some(own) if !has_asked => {
                self.ask_peers(host, &own);
                return Ok(());
            }
            Some(Presence::Joining(own)) => self.act_as_joining_member(host, own)?,
            Some(Presence::Member(own)) => self.act_as_member(host, &own)?,
        }
        self[host].process.next_us = self.now_us + self[host].known_peers.pause().as_micros() as u64;
        Ok(())
    }

    fn ask_peers(&mut self, host: usize, own: &Presence) {
        let now = self.now();
        let id = own.report().map_or(0, |report| report.id);
        for target in self[host].known_peers.targets(own, now) {
            let peer = host_of(&target.peer_urls[0]);
            let response = match (self.link(host, peer), self[peer].presence()) {
                (Link::Proxy(status), _) => Ok((status, PROXY_BODY.into())),
                (Link::Open, Some(presence)) => {
                    self[peer].known_peers.note_call(id, &seat(host).peer_urls, now);
                    Ok((200, self[peer].known_peers.respond(presence).into()))
                }
                _ => Err("silent".to_string()),
            };
            self[host].known_peers.record(&target, response, now);
        }
        self[host].process.has_asked = true;
        self[host].process.next_us = self.now_us + self.random.below(2 * TICK_US);
    }

    fn act_as_member(&mut self, host: usize, own: &MemberReport) -> Result<(), String> {
        let now = self.now();
        let step = self[host].known_peers.plan_member(own, now);
        let status = self[host].core().expect("it has reported").raft_status();
        status.set_contested(matches!(step, MemberStep::Withdraw(_)));
        if !matches!(step, MemberStep::OfferRecovery(_)) {
            self.on_volume(host, MemberVolume::withdraw_recovery);
        }
        match step {
            MemberStep::Continue => self.show(host, None),
            MemberStep::Unready(obstacle) | MemberStep::Withdraw(obstacle) => self.show(host, Some(obstacle)),
            MemberStep::Leave(reason) => self.leave(host, reason)?,
            MemberStep::OfferRecovery(_) if self.on_volume(host, |volume, disk| volume.offer_recovery(disk, own)) => {
                self.note(format_args!("m{host} recovers"));
                self.stats.recoveries += 1;
                self.check_recovery(host)?;
                self.exit(host);
            }
            MemberStep::OfferRecovery(lost) => self.show(host, Some(Obstacle::MajorityLost(lost))),
        }
        Ok(())
    }

    fn act_as_joining_member(&mut self, host: usize, mut own: JoiningMember) -> Result<(), String> {
        let now = self.now();
        let identity = match self[host].known_peers.plan_joining(&own, now) {
            JoiningStep::Bootstrap(voters) => {
                self.note(format_args!("m{host} bootstraps"));
                self.stats.bootstraps += 1;
                self.check_bootstrap(host)?;
                self.on_volume(host, MemberVolume::begin_start);
                let member = &mut self[host].member;
                let identity = backup::bootstrap(&mut member.disk, &member.boot, voters, own.id, None);
                member.disk.close_cleanly();
                identity.map_err(|error| format!("m{host} failed to bootstrap: {error}"))?
            }
            JoiningStep::Start(identity) => {
                self.note(format_args!("m{host} joins the cluster {:x}", identity.cluster_id));
                self.on_volume(host, MemberVolume::begin_start);
                identity
            }
            JoiningStep::Apply { leader, applicant, .. } => {
                let leader = host_of(&leader.peer_urls[0]);
                self.show(host, None);
                if self.link(host, leader) == Link::Open {
                    let applicant = Some(Box::new(applicant));
                    self.request(leader, |token| Request::Assembly { token, applicant });
                }
                return Ok(());
            }
            JoiningStep::Redraw => {
                let random = self.random.bits();
                own.id = self.on_volume(host, |volume, disk| volume.redraw(disk, random));
                self[host].process.phase = Phase::Joining(own);
                return Ok(());
            }
            JoiningStep::Wait(obstacle) => {
                self.show(host, Some(obstacle));
                return Ok(());
            }
        };
        self[host].member.boot.replica.identity = Some(identity);
        self.start_core(host)
    }
}
