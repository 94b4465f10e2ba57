//! `member replace`: removes a voter, adds its successor as a learner, and promotes that once it has caught up.
//!
//! The command keeps no state. Each step follows from the member list and the command line, so it can be interrupted
//! and run again. That is why it needs the old ID and the new peer URLs: after the removal, the cluster no longer has
//! the old member's URLs, and its name may already belong to the successor.
//!
//! etcd does not report how many learners it allows. If it has one already, the successor is therefore added first, so
//! that a refusal comes before the removal.

use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::permissions::{ROOT_ADVICE, check_root, is_denied};
use ringctl_online::print::startup_settings;
use ringctl_online::roles::MemberRaftRoles;
use ringctl_online::{go, terminal};
use ringctl_output::stderr_line;
use ringd_client::proto::{Member, MemberAddResponse, StatusResponse};
use ringd_client::{Client, Code, Error, Reason};
use ringd_config::urls::strict_url;
use ringd_proto::ringdpb::SnapshotProgress;
use std::time::{Duration, Instant};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The command fails once the cluster has been unavailable or unhealthy for this long.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of a status request to one member.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a step of `member replace` did not complete.
enum ReplacementStepError {
    /// A gRPC call to the cluster failed; the failure may be transient.
    Call(Error),
    Fatal(Failure),
}

impl From<Error> for ReplacementStepError {
    fn from(error: Error) -> ReplacementStepError {
        ReplacementStepError::Call(error)
    }
}

impl From<Failure> for ReplacementStepError {
    fn from(failure: Failure) -> ReplacementStepError {
        ReplacementStepError::Fatal(failure)
    }
}

fn refusal<T>(message: String) -> Result<T, ReplacementStepError> {
    Err(Failure::error(message).into())
}

/// Whether the next attempt may succeed. Some rejections only mean that an earlier attempt, or the leader's automatic
/// promotion, has already made the change.
pub(super) fn is_transient(error: &Error) -> bool {
    use Reason::{MemberExists, MemberNotFound, MemberNotLearner, PeerUrlExists, Unhealthy};
    matches!(error, Error::Unavailable(_) | Error::OutcomeUnknown(_))
        || matches!(
            error.reason(),
            Some(Unhealthy | MemberExists | MemberNotFound | MemberNotLearner | PeerUrlExists)
        )
}

/// A `member replace` command in progress.
struct MemberReplacement {
    client: Client,
    old_id: u64,
    name: String,
    /// The new member's peer URLs, in the form in which the cluster lists them.
    peer_urls: Vec<String>,
    /// Whether this run of the command has seen the old member in the cluster.
    has_seen_old: bool,
    has_printed_settings: bool,
    /// The last progress line printed, kept so that it is not printed twice.
    progress: String,
    /// The cluster's commit index at the previous poll. The new member is caught up once it has applied that.
    target_index: Option<u64>,
}

pub(super) async fn run(invocation: &Invocation, peer_urls: &str) -> Result {
    let operands = invocation.operands.texts()?;
    let Some(old) = operands.first() else {
        return Err(Failure::bad_arguments("member ID is not provided"));
    };
    let (client, _) = invocation.connect().await?;
    let listed = ringd_config::input::list(peer_urls);
    let (Ok(old_id), [_, name], false) = (go::parse_uint(old, 16), &operands[..], listed.is_empty()) else {
        return Err(incomplete_command(&client, old).await);
    };
    let urls = listed.iter().map(|url| strict_url(url).map(|url| url.text));
    let peer_urls = urls.collect::<Result<_, _>>();
    let mut replacement = MemberReplacement {
        client,
        old_id,
        name: name.clone(),
        peer_urls: peer_urls.map_err(|problem| Failure::bad_arguments(format!("--peer-urls: {problem}")))?,
        has_seen_old: false,
        has_printed_settings: false,
        progress: String::new(),
        target_index: None,
    };
    let mut succeeded_at = Instant::now();
    loop {
        match replacement.step().await {
            Ok(true) => return Ok(()),
            Ok(false) => succeeded_at = Instant::now(),
            Err(ReplacementStepError::Call(error))
                if is_transient(&error) && succeeded_at.elapsed() < RETRY_TIMEOUT =>
            {
                replacement.report(format!("Retrying: {error}"))?;
            }
            Err(ReplacementStepError::Call(error)) if is_denied(&error) => {
                return Err(Failure::error(format!("{error}; {ROOT_ADVICE}")));
            }
            Err(ReplacementStepError::Call(error)) => {
                return Err(Failure::error(format!(
                    "{error}; run the same command again to continue"
                )));
            }
            Err(ReplacementStepError::Fatal(failure)) => return Err(failure),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The error for missing arguments. If `old` is a member's name or ID, it shows the command that reuses its settings.
async fn incomplete_command(client: &Client, old: &str) -> Failure {
    let members = client.cluster().members().await.unwrap_or_default().members;
    let is_meant = |member: &&Member| member.name == old || format!("{:x}", member.id) == old;
    let example = members.iter().find(is_meant).map_or(String::new(), |member| {
        let (id, urls) = (member.id, member.peer_ur_ls.join(","));
        let name = if member.name.is_empty() { "NAME" } else { &member.name };
        format!("; to keep the name and URLs, run: member replace {id:x} {name} --peer-urls={urls}")
    });
    Failure::bad_arguments(format!(
        "expected the old member's ID, the new member's name and --peer-urls{example}"
    ))
}

fn snapshot_line(progress: &SnapshotProgress) -> String {
    let (mib, total_mib) = (progress.bytes >> 20, progress.total_bytes >> 20);
    let percent = 100 * u128::from(progress.bytes) / u128::from(progress.total_bytes.max(1));
    let remaining = match progress.remaining_ms.div_ceil(1000) {
        0 => String::new(),
        seconds => format!(", about {seconds} s left"),
    };
    format!("Receiving a snapshot: {mib} of {total_mib} MiB ({percent}%){remaining}")
}

impl MemberReplacement {
    /// Takes the next step of the member replacement. Returns true once the new member is a voter.
    async fn step(&mut self) -> Result<bool, ReplacementStepError> {
        let members = self.client.cluster().members().await?.members;
        let roles = MemberRaftRoles::request(&self.client).await;
        let old_id = self.old_id;
        if let Some(old) = members.iter().find(|member| member.id == old_id) {
            self.has_seen_old = true;
            let is_etcd = roles.as_ref().is_err_and(|error| error.code() == Code::Unimplemented);
            let mut others = members.clone();
            others.retain(|member| !(is_etcd && self.is_unstarted_successor(member)));
            self.check_removal(old, &others, &roles)?;
            self.check_endpoints(&members).await?;
            check_root(&self.client).await?;
            if is_etcd && others.len() == members.len() && members.iter().any(|member| member.is_learner) {
                self.add_learner_first().await?;
            }
            self.move_leadership_from(old, &members).await;
            self.client.cluster().remove_member(old_id).await?;
            self.report(format!("Removed member {old_id:x}"))?;
            return Ok(false);
        }
        if !self.has_seen_old && MemberRaftRoles::is_unknown_id(&self.client, old_id).await {
            return refusal(format!("{old_id:x} has never been a member of this cluster"));
        }
        let Some(new) = members.iter().find(|member| self.has_new_url(member)) else {
            return self.add_learner(&members).await.map(|()| false);
        };
        if !new.name.is_empty() && new.name != self.name {
            return refusal(format!("the new peer URL belongs to member {:x}, {}", new.id, new.name));
        }
        if !new.is_learner {
            self.report(format!("Member {:x} is a voter and has replaced {old_id:x}", new.id))?;
            return Ok(true);
        }
        if let Some(roles) = roles.ok().filter(|roles| roles.is_meant_to_stay_a_learner(new.id)) {
            let (id, role) = (new.id, roles.name(new.id));
            return refusal(format!(
                "member {id:x} runs with --learner-role={role}; restart it without that flag"
            ));
        }
        self.print_settings(new, &members)?;
        self.promote_if_caught_up(new, &members).await?;
        Ok(false)
    }

    async fn add_learner(&mut self, members: &[Member]) -> Result<(), ReplacementStepError> {
        if !self.has_seen_old {
            let (old_id, voters) = (self.old_id, members.iter().filter(|member| !member.is_learner).count());
            self.report(format!(
                "Member {old_id:x} is not in the cluster, which has {voters} voters; adding one more. If a standby has \
                 already replaced it, interrupt this command and remove the new learner"
            ))?;
        }
        let unstarted = members
            .iter()
            .find(|member| member.is_learner && member.name.is_empty());
        match (
            self.client.cluster().add_learner(self.peer_urls.clone()).await,
            unstarted,
        ) {
            (Err(error), Some(Member { id, peer_ur_ls, .. })) if error.reason() == Some(Reason::TooManyLearners) => {
                let urls = peer_ur_ls.join(",");
                refusal(format!(
                    "{error}; learner {id:x} ({urls}) has never started: run `member remove {id:x}` if it was a mistake"
                ))
            }
            (added, _) => {
                let id = added?.member.unwrap_or_default().id;
                Ok(self.report(format!("Added member {id:x} as a learner"))?)
            }
        }
    }

    async fn add_learner_first(&mut self) -> Result<(), ReplacementStepError> {
        match self.client.cluster().add_learner(self.peer_urls.clone()).await {
            Ok(added) => {
                let id = added.member.unwrap_or_default().id;
                Ok(self.report(format!("Added member {id:x} as a learner"))?)
            }
            Err(error) => match error.reason() {
                Some(Reason::TooManyLearners) => refusal(
                    "the cluster has a learner, and etcd refuses another; promote or remove it, or raise --max-learners"
                        .to_string(),
                ),
                // The old member is down or has the same URL, so only its removal can show the limit.
                Some(Reason::Unhealthy | Reason::NotEnoughStartedMembers | Reason::PeerUrlExists) => {
                    stderr_line!("Warning: the cluster has a learner, so etcd needs --max-learners to add another");
                    Ok(())
                }
                _ => Err(error.into()),
            },
        }
    }

    fn is_unstarted_successor(&self, member: &Member) -> bool {
        member.is_learner && member.name.is_empty() && self.has_new_url(member)
    }

    /// Refuses to remove the old member unless an endpoint is another voter: a learner accepts no membership changes.
    async fn check_endpoints(&self, members: &[Member]) -> Result<(), ReplacementStepError> {
        let old_id = self.old_id;
        let (mut others, mut unreachable) = ("", None);
        for endpoint in self.client.endpoints() {
            let responder = self.status_of(&endpoint).await;
            match responder.map(|status| status.header.unwrap_or_default().member_id) {
                Ok(id) if id == old_id => {}
                Ok(id) if members.iter().any(|member| member.id == id && !member.is_learner) => return Ok(()),
                Ok(_) => others = ", and learners or members of another cluster",
                Err(error) => unreachable = Some(error),
            }
        }
        match unreachable {
            Some(error) => Err(error.into()),
            None => refusal(format!(
                "--endpoints names only member {old_id:x}, which is to be removed{others}; \
                 add another voter's client URL"
            )),
        }
    }

    async fn status_of(&self, endpoint: &str) -> Result<StatusResponse, Error> {
        let client = self.client.with_endpoint(endpoint)?.with_timeout(STATUS_TIMEOUT);
        client.maintenance().status().await
    }

    fn has_new_url(&self, member: &Member) -> bool {
        member.peer_ur_ls.iter().any(|url| self.peer_urls.contains(url))
    }

    /// Refuses to remove the old member if its successor could not be added afterwards.
    fn check_removal(
        &self,
        old: &Member,
        members: &[Member],
        roles: &Result<MemberRaftRoles, Error>,
    ) -> Result<(), ReplacementStepError> {
        let id = old.id;
        if old.is_learner {
            return refusal(format!(
                "member {id:x} is a learner; use `member remove` and `member add --learner`"
            ));
        }
        let learners = members.iter().filter(|member| member.is_learner).count();
        if members.len() - learners == 1 {
            return refusal(format!(
                "member {id:x} is the only voter; add and promote another member first"
            ));
        }
        let mut others = members.iter().filter(|member| member.id != id);
        if let Some(other) = others.find(|member| self.has_new_url(member) || member.name == self.name) {
            return refusal(format!("member {:x} already has the new name or peer URL", other.id));
        }
        match roles {
            Ok(MemberRaftRoles(roles)) if learners as u64 >= roles.max_learners => refusal(format!(
                "the cluster has {learners} of at most {} learners; raise --max-learners, or promote or remove one",
                roles.max_learners
            )),
            Err(error) if learners > 0 && error.code() != Code::Unimplemented => Err(error.clone().into()),
            _ => Ok(()),
        }
    }

    /// Transfers leadership away from `old` to avoid an election timeout. A failure is ignored, because removing the
    /// leader is safe too.
    async fn move_leadership_from(&self, old: &Member, members: &[Member]) -> Option<()> {
        let status = self.client.maintenance().status().await.ok();
        let responder = status.filter(|status| status.leader == old.id)?.header?.member_id;
        let voters = members
            .iter()
            .filter(|member| !member.is_learner && member.id != old.id);
        // Transfer only if all voters respond: a dead transferee blocks writes, and the removal may be refused anyway.
        for voter in voters.clone() {
            self.status_of(voter.client_ur_ls.first()?).await.ok()?;
        }
        let successor = voters.max_by_key(|member| member.id == responder)?;
        let leader = self.client.with_endpoint(old.client_ur_ls.first()?).ok()?;
        leader.maintenance().move_leader(successor.id).await.ok().map(drop)
    }

    fn print_settings(&mut self, new: &Member, members: &[Member]) -> Result {
        if std::mem::replace(&mut self.has_printed_settings, true) {
            return Ok(());
        }
        let added = MemberAddResponse {
            header: None,
            member: Some(new.clone()),
            members: members.to_vec(),
        };
        let settings = startup_settings(&self.name, &self.peer_urls.join(","), &added);
        terminal::write_line(format!(
            "Start it with an empty data directory and these settings:\n{settings}"
        ))
    }

    async fn promote_if_caught_up(&mut self, new: &Member, members: &[Member]) -> Result<(), ReplacementStepError> {
        if let Some(progress) = self.snapshot_progress(new, members).await {
            return Ok(self.report(snapshot_line(&progress))?);
        }
        if new.name.is_empty() {
            return Ok(self.report(format!("Waiting for member {:x} to start and catch up", new.id))?);
        }
        let committed = self.client.maintenance().status().await?.raft_index;
        let target = self.target_index.replace(committed).unwrap_or(committed);
        // If the learner's client URL is unreachable from here, only the leader checks that it has caught up.
        if let Some(applied) = self.applied_index(new).await {
            let percent = 100 * applied.min(committed) / committed.max(1);
            self.report(format!("Catching up: entry {applied} of {committed} ({percent}%)"))?;
            if applied < target {
                return Ok(());
            }
        }
        match self.client.cluster().promote_member(new.id).await {
            Err(error) if error.reason() == Some(Reason::LearnerNotReady) => Ok(()),
            result => Ok(result.map(drop)?),
        }
    }

    /// Asks the leader for the progress of the new member's snapshot: that member serves no call before it has one.
    async fn snapshot_progress(&self, new: &Member, members: &[Member]) -> Option<SnapshotProgress> {
        let status = self
            .client
            .with_timeout(STATUS_TIMEOUT)
            .maintenance()
            .status()
            .await
            .ok()?;
        let leader = members.iter().find(|member| member.id == status.leader)?;
        let client = self.client.with_endpoint(leader.client_ur_ls.first()?).ok()?;
        MemberRaftRoles::fetch(&client).await?.snapshot(new.id)
    }

    async fn applied_index(&self, member: &Member) -> Option<u64> {
        let status = self.status_of(member.client_ur_ls.first()?).await;
        Some(status.ok()?.raft_applied_index)
    }

    fn report(&mut self, line: String) -> Result {
        if line != self.progress {
            terminal::write_line(&line)?;
            self.progress = line;
        }
        Ok(())
    }
}
