//! Readiness probes, and clients that write through every ready host.

use super::host::{OWN, UNKNOWN_PEER};
use super::state::Site;
use super::volumes::value_of;
use crate::load::request;
use crate::model::Op;
use prost::Message;
use ringd_flow::WriteCost;
use ringd_log_core::mailbox::messages::{Reply, Request, RequestDropReason};
use ringd_proto::etcdserverpb::RequestHeader;
use ringd_state_machine::state::backend::EtcdDbExporter;

/// Each write has its own key, so that no compaction deletes it.
fn put(token: u64) -> Request {
    let mut request = request(&Op::put(token.to_string(), value_of(token)));
    request.header = Some(RequestHeader {
        id: token,
        ..RequestHeader::default()
    });
    Request::Propose {
        token,
        id: token,
        payload: request.encode_to_vec().into(),
        delta: None,
        cost: WriteCost::default(),
        deadline: None,
        flow: None,
        based_on: None,
    }
}

impl Site {
    /// Concludes a host's last probe of `/readyz`, and begins the next.
    pub fn probe(&mut self, host: usize) {
        let has_read = std::mem::take(&mut self[host].process.has_read);
        let admits = self[host]
            .core()
            .is_some_and(|core| core.is_ready() && !core.raft_status().is_learner());
        let leader = self
            .leader_of(host)
            .filter(|_| admits && self[host].process.obstacle.is_none());
        let ready_under = leader.filter(|_| has_read);
        if std::mem::replace(&mut self[host].process.ready_under, ready_under) != ready_under {
            self[host].process.ready_us = self.now_us;
            match ready_under {
                Some(leader) => self.note(format_args!("m{host} is ready under m{leader}")),
                None => self.note(format_args!("m{host} is unready")),
            }
        }
        if leader.is_some() {
            self.request(host, |token| Request::ReadIndex { token });
        }
        if ready_under.is_some() && host != UNKNOWN_PEER && self.random.below(self.size as u64) == 0 {
            self.request(host, put);
        }
    }

    /// The host of a member's leader.
    pub fn leader_of(&self, host: usize) -> Option<usize> {
        let core = self[host].core()?;
        match core.raft_status().leader() {
            leader if leader == core.identity().member_id => Some(host),
            leader => self[host].route(leader),
        }
    }

    pub fn ready_leader(&self) -> Option<usize> {
        OWN.into_iter()
            .find(|host| self[*host].process.ready_under == Some(*host))
    }

    /// Whether all wanted hosts are ready in one cluster.
    pub fn is_ready(&self) -> bool {
        let leader = self.ready_leader();
        leader.is_some() && (1..=self.size).all(|host| self[host].process.ready_under == leader)
    }

    pub fn on_reply(&mut self, host: usize, reply: Reply) -> Result<(), String> {
        match reply {
            Reply::ReadIndexConfirmed { .. } => self[host].process.has_read = true,
            Reply::Applied { token, outcome, .. } if outcome.result.is_ok() => {
                self.stats.acknowledged += 1;
                self.truth.writes.insert(token);
                self[host].process.writes.push(token);
            }
            Reply::Dropped {
                reason: reason @ (RequestDropReason::NoSpace | RequestDropReason::TooManyRequests),
                ..
            } => {
                return Err(format!(
                    "m{host} refused a write with {reason:?}, although it has no limit and no load"
                ));
            }
            Reply::Checkpointed { .. } => self.request(host, |token| Request::NewestCheckpoint { token }),
            Reply::NewestCheckpoint { checkpoint, .. } => {
                let (root, removed) = *checkpoint;
                self.backups
                    .push(self.export(host, EtcdDbExporter::new(root, removed))?);
            }
            _ => {}
        }
        Ok(())
    }
}
