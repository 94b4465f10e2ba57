//! The exchange of member profiles (see `log_core::mailbox::profile`).
//!
//! A profile travels in a header of the peer endpoint `/version`, so an etcd member gets only a request that it knows,
//! and is recognized by the missing header. A member that has membership flags (such as `--learner-role`) or is unfit
//! polls its peers and asks them to poll back. Any other member polls while it knows such a peer, and once after a
//! voter has connected. So a healthy cluster without membership flags does not poll.
//!
//! A member that takes large writes polls too, because it needs the others' free space. While any member does so, each
//! measures its own free space with every poll. Otherwise it measures only while it applies entries.
//!
//! The header is `X-Ringd-Profile`, with JSON, and `/version?ringd=announce` asks a peer to poll back. A manual
//! promotion first requests the learner's profile, so that it is refused even for a new replica, or for a learner that
//! has just run out of space.

use crate::core::CoreHandle;
use crate::free_space::FreeSpaceMeter;
use crate::http::response::Response;
use crate::limits::MEMBER_PROBE_TIMEOUT;
use crate::peers::task_context::{PROFILE_HEADER, PeerTaskContext};
use ringd_log_core::limits::LARGE_WRITE_BYTES;
use ringd_log_core::mailbox::messages::Request;
use ringd_log_core::mailbox::profile::Profile;
use ringd_log_core::mailbox::raft_status::SharedRaftStatus;
use ringd_reactor::serve;
use ringd_state_machine::state::members::Member;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// How often members poll each other's membership flags, such as `--learner-role`, while any of them sets one.
const PROFILE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The variants of a peer's request for `/version`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VersionQuery {
    /// etcd's plain `/version` request. The response has the member's profile only if it sets a membership flag.
    Plain,
    /// A request for the member's profile, which the response always includes.
    Profile,
    /// Like `Profile`, but sent by a member whose profile the others need (`Profile::is_announced`). The receiver
    /// then polls its own peers' profiles.
    Announcement,
}

impl VersionQuery {
    /// Parses the query string of a request.
    pub(crate) fn parse(query: &str) -> VersionQuery {
        match query {
            "ringd=profile" => VersionQuery::Profile,
            "ringd=announce" => VersionQuery::Announcement,
            _ => VersionQuery::Plain,
        }
    }

    /// Adds this member's profile to the `/version` response, if this kind of request needs it.
    pub(crate) fn respond(self, response: Response, own: &Profile, raft_status: &SharedRaftStatus) -> Response {
        if self == VersionQuery::Announcement {
            raft_status.request_profiles();
        }
        match self != VersionQuery::Plain || own.has_flags() {
            // Serializing numbers and booleans cannot fail.
            true => response.with(PROFILE_HEADER, serde_json::to_string(own).unwrap_or_default()),
            false => response,
        }
    }
}

/// Polls the peers' profiles whenever a poll is requested, until shutdown.
pub async fn monitor(core: CoreHandle) {
    let cx = PeerTaskContext::with_timeout(&core, MEMBER_PROBE_TIMEOUT);
    let raft_status = core.settings(|settings| settings.member.raft_status.clone());
    // Each member is polled by a task of its own, so that an unresponsive one does not delay the others.
    let in_flight = Rc::new(RefCell::new(BTreeSet::new()));
    let mut periodic = serve::Periodic::new(PROFILE_POLL_INTERVAL);
    let free_space = FreeSpaceMeter::default();
    // A large write may arrive before the first poll.
    if core.settings(|settings| settings.requests.max_bytes) > LARGE_WRITE_BYTES {
        free_space.measure(&core);
    }
    let mut measured_at = 0;
    while !cx.is_stopping() {
        periodic.tick().await;
        // Slow readers must give up their space before writes need it.
        let applied_index = core.with_reads(|reads| reads.index.pin().view().applied_index);
        if std::mem::replace(&mut measured_at, applied_index) != applied_index {
            free_space.measure(&core);
        }
        if !raft_status.take_profile_request() {
            continue;
        }
        let Some(status) = cx.status().await else { continue };
        if status.membership.takes_large_writes() {
            free_space.measure(&core);
        }
        let announces = status.membership.own.is_announced();
        for member in status.members {
            if member.id != cx.member_id && in_flight.borrow_mut().insert(member.id) {
                let cx = cx.clone();
                let in_flight = in_flight.clone();
                serve::spawn(async move {
                    poll(&cx, &member, announces).await;
                    in_flight.borrow_mut().remove(&member.id);
                });
            }
        }
    }
}

/// Fetches a learner's profile before a manual promotion, which depends on its current role and space.
pub(crate) async fn refresh_learner(core: &CoreHandle, id: u64) {
    let cx = PeerTaskContext::with_timeout(core, MEMBER_PROBE_TIMEOUT);
    let Some(status) = cx.status().await else { return };
    let learner = status
        .members
        .iter()
        .find(|member| member.id == id && member.is_learner);
    if let Some(learner) = learner {
        poll(&cx, learner, false).await;
    }
}

/// Asks a peer for its flags on learner promotion and voter replacement, and passes them to the log core.
async fn poll(cx: &PeerTaskContext, member: &Member, announces: bool) {
    if let Some(profile) = cx.probe(member, announces).await.map(|response| response.profile) {
        cx.post(Request::PeerProfile { profile });
    }
}
