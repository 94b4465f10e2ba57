//! `member prune`: removes the members that a list no longer names, one at a time.
//!
//! Like `member replace`, it keeps no state: each step follows from the member list.

use super::replace::{POLL_INTERVAL, RETRY_TIMEOUT, STATUS_TIMEOUT, is_transient};
use super::within;
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::permissions::{ROOT_ADVICE, check_root, is_denied};
use ringctl_online::roles::MemberRaftRoles;
use ringctl_online::terminal;
use ringctl_output::stderr_line;
use ringd_client::proto::{Member, StatusResponse};
use ringd_client::{Client, Error, Reason};
use ringd_config::{input, values};
use std::time::{Duration, Instant};

/// The list that is in force. A variable and not a flag, so that the chart's hook also runs in older images.
const CURRENT_CLUSTER: &str = "RINGCTL_CURRENT_CLUSTER";
/// How long to look for stray members if the list does not shrink.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(15);

/// The members that stay.
#[derive(Default)]
struct KeptMembers {
    /// Each name, and its peer URL if the list has one.
    entries: Vec<(String, Option<String>)>,
}

impl KeptMembers {
    fn parse(list: &str) -> Result<KeptMembers, String> {
        let mut kept = KeptMembers::default();
        let entries = if list.contains('=') {
            values::member_pairs(list)
        } else {
            input::list(list)
        };
        for entry in entries {
            let name = entry.split('=').next().unwrap_or_default();
            if name.is_empty() || name.contains("://") {
                return Err(format!("{entry:?} is neither a name nor of the form name=URL"));
            }
            let url = entry.split_once('=').map(|(_, url)| values::url(url)).transpose();
            let parsed = (
                name.to_string(),
                url.map_err(|error| error.to_string())?.map(|url| url.text),
            );
            if kept.entries.contains(&parsed) {
                return Err(format!("{entry:?} is listed twice"));
            }
            kept.entries.push(parsed);
        }
        if kept.entries.is_empty() {
            return Err("list the members that stay".to_string());
        }
        if list.split(',').any(|entry| entry.trim().is_empty()) {
            return Err("an entry is empty, and may stand for a member that is to stay".to_string());
        }
        Ok(kept)
    }

    fn names(&self) -> impl Iterator<Item = &String> {
        self.entries.iter().map(|(name, _)| name)
    }

    fn contains(&self, member: &Member) -> bool {
        self.entries.iter().any(|entry| is_entry_of(entry, member))
    }

    /// The names that stand for no member. Each may be a mistyped name of a member that would be removed.
    fn strangers(&self, members: &[Member]) -> Vec<String> {
        let is_stranger = |entry: &&_| !members.iter().any(|member| is_entry_of(entry, member));
        let strangers = self.entries.iter().filter(is_stranger);
        strangers.map(|(name, _)| format!("{name:?}")).collect()
    }
}

fn is_entry_of((name, url): &(String, Option<String>), member: &Member) -> bool {
    *name == member.name || url.as_ref().is_some_and(|url| member.peer_ur_ls.contains(url))
}

/// The result of one step.
enum Progress {
    /// Only these learners are unlisted, whose roles nobody knows.
    Done(Vec<u64>),
    Continue,
    /// The step cannot be taken now, for this reason.
    Blocked(String),
    Refused(String),
}

struct Pruning {
    client: Client,
    kept: KeptMembers,
    /// The unlisted members that the last step found.
    unlisted: Vec<Member>,
    /// Those that have gone since, until they are printed.
    removed: Vec<Member>,
}

pub(super) async fn run(invocation: &Invocation, list: &str) -> Result {
    let [] = (invocation.operands).exactly("member prune takes no operands; use --initial-cluster")?;
    let kept = KeptMembers::parse(list);
    let kept = kept.map_err(|problem| Failure::bad_arguments(format!("--initial-cluster: {problem}")))?;
    let current = std::env::var(CURRENT_CLUSTER)
        .ok()
        .and_then(|list| KeptMembers::parse(&list).ok());
    let may_shrink = current.is_none_or(|current| current.names().any(|name| kept.names().all(|own| own != name)));
    if may_shrink {
        return prune(invocation, kept).await;
    }
    // The change may be the one that mends the cluster, or this client's access to it.
    if let Err(failure) = within(Some(OPTIONAL_TIMEOUT), prune(invocation, kept)).await {
        stderr_line!(
            "Warning: failed to prune ({}); ignoring that, because the list does not shrink",
            failure.message
        );
    }
    Ok(())
}

async fn prune(invocation: &Invocation, kept: KeptMembers) -> Result {
    let (client, _) = invocation.connect().await?;
    let mut pruning = Pruning {
        client,
        kept,
        unlisted: Vec::new(),
        removed: Vec::new(),
    };
    let mut progressed_at = Instant::now();
    let mut reported = String::new();
    loop {
        let progress = pruning.step().await;
        // A member may stop before it can respond to its own removal, so only the list shows that.
        for gone in pruning.removed.drain(..) {
            terminal::write_line(format!("Removed member {:x}, {}", gone.id, gone.name))?;
            progressed_at = Instant::now();
        }
        let problem = match progress {
            Ok(Progress::Done(unknown)) => return conclude(&unknown),
            Ok(Progress::Continue) => "leadership keeps returning to an unlisted member".to_string(),
            Ok(Progress::Blocked(problem)) => problem,
            Ok(Progress::Refused(problem)) => return Err(Failure::error(problem)),
            Err(error) if is_transient(&error) || is_outdated(&error) => {
                let problem = error.to_string();
                if std::mem::replace(&mut reported, problem.clone()) != problem {
                    stderr_line!("Retrying: {problem}");
                }
                problem
            }
            Err(error) if is_denied(&error) => return Err(Failure::error(format!("{error}; {ROOT_ADVICE}"))),
            Err(error) => return Err(error.into()),
        };
        if progressed_at.elapsed() >= RETRY_TIMEOUT {
            return Err(Failure::error(format!(
                "{problem}; run the same command again to continue"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn conclude(unknown: &[u64]) -> Result {
    if unknown.is_empty() {
        return terminal::write_line("No unlisted member is left");
    }
    for id in unknown {
        stderr_line!("Warning: kept learner {id:x}, which may be a standby or replica; if not, use `member remove`");
    }
    Ok(())
}

/// Whether the member that got the call has just changed its role.
fn is_outdated(error: &Error) -> bool {
    use Reason::{BadLeaderTransferee, NotLeader, NotSupportedForLearner, Stopped};
    matches!(
        error.reason(),
        Some(BadLeaderTransferee | NotLeader | NotSupportedForLearner | Stopped)
    )
}

impl Pruning {
    async fn step(&mut self) -> Result<Progress, Error> {
        let members = self.client.cluster().members().await?.members;
        let (mut kept, mut unlisted, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
        for member in &members {
            match self.stays(member, &members).await {
                Some(true) => kept.push(member.clone()),
                Some(false) => unlisted.push(member.clone()),
                None => unknown.push(member.id),
            }
        }
        self.removed.extend(
            self.unlisted
                .drain(..)
                .filter(|old| members.iter().all(|member| member.id != old.id)),
        );
        self.unlisted = unlisted;
        if self.unlisted.is_empty() {
            return Ok(Progress::Done(unknown));
        }
        let voters = Vec::from_iter(kept.iter().filter(|member| !member.is_learner));
        if voters.is_empty() {
            return Ok(Progress::Refused(
                "--initial-cluster lists no voter of this cluster".to_string(),
            ));
        }
        let strangers = self.kept.strangers(&members);
        if !strangers.is_empty() {
            let names = Vec::from_iter(members.iter().map(|member| format!("{:?}", member.name)));
            return Ok(Progress::Refused(format!(
                "--initial-cluster lists {}, but the members are {}; it must list only members for any to be removed",
                strangers.join(", "),
                names.join(", ")
            )));
        }
        let mut responding = Vec::new();
        for voter in &voters {
            responding.extend(
                self.dial(voter)
                    .await
                    .map(|(client, status)| (voter.id, client, status)),
            );
        }
        let has_quorum = 2 * responding.len() > voters.len();
        let best = responding.into_iter().max_by_key(|(_, _, status)| status.raft_index);
        let Some((successor, client, status)) = best.filter(|_| has_quorum) else {
            let problem = "no quorum of the listed voters responds at their client URLs";
            return Ok(Progress::Blocked(problem.to_string()));
        };
        // `--endpoints` may name only members that are about to go.
        self.client = client;
        check_root(&self.client).await?;
        self.remove_one(status.leader, successor).await?;
        Ok(Progress::Continue)
    }

    /// Whether `member` is listed, a standby or a read-only replica. `None` if no member knows its role.
    async fn stays(&self, member: &Member, members: &[Member]) -> Option<bool> {
        // Only a learner that has added itself has a name before it has started.
        let has_added_itself = !member.name.is_empty() && member.client_ur_ls.is_empty();
        if self.kept.contains(member) || !member.is_learner || has_added_itself {
            return Some(self.kept.contains(member));
        }
        for asked in members {
            if let Some((client, _)) = self.dial(asked).await
                && let Some(roles) = MemberRaftRoles::fetch(&client).await
                && roles.name(member.id) != "unknown"
            {
                return Some(roles.is_meant_to_stay_a_learner(member.id));
            }
        }
        None
    }

    /// Moves leadership to a member that stays, or removes a member: first those that add nothing to the quorum.
    async fn remove_one(&self, leader: u64, successor: u64) -> Result<(), Error> {
        let mut last = None;
        for member in &self.unlisted {
            match self.dial(member).await.filter(|_| !member.is_learner) {
                None => return self.client.cluster().remove_member(member.id).await.map(drop),
                Some((client, _)) if member.id == leader => {
                    return client.maintenance().move_leader(successor).await.map(drop);
                }
                Some((client, _)) => last = Some((member.id, client)),
            }
        }
        let Some((id, client)) = last else { return Ok(()) };
        // A member that is asked to remove itself lets its clients' calls finish first.
        client.cluster().remove_member(id).await.map(drop)
    }

    /// A client of `member` alone, if it responds.
    async fn dial(&self, member: &Member) -> Option<(Client, StatusResponse)> {
        for url in &member.client_ur_ls {
            if let Ok(client) = self.client.with_endpoint(url)
                && let Ok(status) = client.with_timeout(STATUS_TIMEOUT).maintenance().status().await
                && status
                    .header
                    .as_ref()
                    .is_some_and(|header| header.member_id == member.id)
            {
                return Some((client, status));
            }
        }
        None
    }
}
