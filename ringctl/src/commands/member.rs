//! The `member` commands.

use super::kv::is_serializable;
use super::prune;
use super::replace::{self, POLL_INTERVAL, RETRY_TIMEOUT};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::print::{Format, MemberList, MembershipChange, startup_settings};
use ringctl_online::program::Program;
use ringctl_online::roles::MemberRaftRoles;
use ringctl_online::{go, terminal};
use ringctl_output::stderr_line;
use ringd_client::proto::{
    self, MemberAddRequest, MemberListRequest, MemberListResponse, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, ResponseHeader,
};
use ringd_client::{Client, Reason, Request};
use std::time::Instant;

#[derive(clap::Subcommand)]
pub(crate) enum Member {
    /// Adds a member, and prints the settings to start it with
    #[command(override_usage = "<name>")]
    Add {
        /// Comma-separated peer URLs of the new member
        #[arg(long, default_value = "")]
        peer_urls: String,
        /// Add it as a learner, which does not vote until it is promoted
        #[arg(long)]
        learner: bool,
    },
    /// Removes a member
    #[command(override_usage = "<member ID>")]
    Remove,
    /// Changes the peer URLs of a member
    #[command(override_usage = "<member ID>")]
    Update {
        /// Comma-separated new peer URLs
        #[arg(long, default_value = "")]
        peer_urls: String,
    },
    /// Lists the members: ID, status, name, peer URLs, client URLs, is learner
    ///
    /// If any member runs with one of ringd's membership flags, ringctl adds the role and the leader priority.
    List {
        /// l for a linearizable read, s for a serializable one
        #[arg(long, default_value = "l")]
        consistency: String,
    },
    /// Promotes a learner to a voter
    #[command(override_usage = "<member ID>")]
    Promote,
    /// Removes the members that a list no longer names, before they are stopped
    ///
    /// Standbys and read-only replicas stay. Nothing is removed if the list has a name that no member has. The command
    /// can be interrupted and repeated, and succeeds if there is nothing to remove. If it keeps all of the list in
    /// RINGCTL_CURRENT_CLUSTER, a failure is only a warning.
    Prune {
        /// The members that stay: NAME=URL,NAME=URL as for ringd, or only their names
        #[arg(long, default_value = "")]
        initial_cluster: String,
    },
    /// Replaces a voter: removes it, adds a learner, and promotes that once it has caught up
    ///
    /// Prints the settings to start the new member with, and waits for it. If the command is interrupted, run it again
    /// with the same arguments.
    #[command(override_usage = "<old member ID> <new name>")]
    Replace {
        /// Comma-separated peer URLs of the new member, which may be those of the old one
        #[arg(long, default_value = "")]
        peer_urls: String,
    },
}

impl Member {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        match self {
            Member::Add { peer_urls, learner } => add(invocation, peer_urls, *learner).await,
            Member::Remove => {
                let id = member_operand(invocation)?;
                let (client, printer) = invocation.connect().await?;
                let response = call_when_ready(invocation, &client, MemberRemoveRequest { id }).await?;
                printer.print(&change(id, "removed from", response.header, response.members))
            }
            Member::Update { peer_urls } => {
                let (id, peer_ur_ls) = (member_operand(invocation)?, split_urls(peer_urls)?);
                let (client, printer) = invocation.connect().await?;
                let response = client.call(MemberUpdateRequest { id, peer_ur_ls }).await?;
                printer.print(&change(id, "updated in", response.header, response.members))
            }
            Member::List { consistency } => {
                let linearizable = !is_serializable(consistency)?;
                let (client, printer) = invocation.connect().await?;
                let list = client.call(MemberListRequest { linearizable }).await?;
                let roles = match invocation.program {
                    Program::Ringctl => MemberRaftRoles::fetch(&client)
                        .await
                        .filter(|MemberRaftRoles(roles)| roles.in_use),
                    _ => None,
                };
                printer.print(&MemberList { list, roles })
            }
            Member::Prune { initial_cluster } => prune::run(invocation, initial_cluster).await,
            Member::Replace { peer_urls } => replace::run(invocation, peer_urls).await,
            Member::Promote => {
                let id = member_operand(invocation)?;
                let (client, printer) = invocation.connect().await?;
                let response = call_when_ready(invocation, &client, MemberPromoteRequest { id }).await?;
                printer.print(&change(id, "promoted in", response.header, response.members))
            }
        }
    }
}

async fn add(invocation: &Invocation, peer_urls: &str, is_learner: bool) -> Result {
    let operands = invocation.operands.texts()?;
    let name = match &operands[..] {
        [] => return Err(Failure::bad_arguments("member name not provided")),
        [name] => name,
        operands => {
            let urls = operands.iter().filter(|text| text.to_lowercase().starts_with("http"));
            let hints: String = urls.map(|url| format!(", did you mean --peer-urls={url}")).collect();
            return Err(Failure::bad_arguments(format!("too many arguments{hints}")));
        }
    };
    let peer_ur_ls = split_urls(peer_urls)?;
    let (client, printer) = invocation.connect().await?;
    let response = call_when_ready(invocation, &client, MemberAddRequest { peer_ur_ls, is_learner }).await?;
    printer.print(&response)?;
    match printer.format {
        Format::Simple => terminal::write(startup_settings(name, peer_urls, &response)),
        _ => Ok(()),
    }
}

/// A cluster refuses changes until its members have been connected for five seconds, and a promotion until the learner
/// has caught up. Such a refusal changes nothing, so ringctl repeats the request; etcdctl fails at once.
async fn call_when_ready<R: Request + Clone>(
    invocation: &Invocation,
    client: &Client,
    request: R,
) -> Result<R::Response> {
    use Reason::{LearnerNotReady, NotEnoughStartedMembers, Unhealthy};
    let limit = invocation.explicit_timeout.unwrap_or(RETRY_TIMEOUT);
    let (began, mut has_reported) = (Instant::now(), false);
    loop {
        let error = match client.call(request.clone()).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        let is_early = matches!(
            error.reason(),
            Some(LearnerNotReady | NotEnoughStartedMembers | Unhealthy)
        );
        if !is_early || invocation.program != Program::Ringctl || began.elapsed() + POLL_INTERVAL >= limit {
            return Err(error.into());
        }
        if !std::mem::replace(&mut has_reported, true) {
            stderr_line!("Retrying for up to {}: {error}", go::format_duration(limit));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn member_operand(invocation: &Invocation) -> Result<u64> {
    let [id] = invocation.operands.exactly("member ID is not provided")?;
    go::parse_uint(&id, 16)
        .map_err(|error| Failure::bad_arguments(format!("bad member ID arg ({error}), expecting ID in Hex")))
}

fn split_urls(list: &str) -> Result<Vec<String>> {
    if list.is_empty() {
        return Err(Failure::bad_arguments("member peer urls not provided"));
    }
    list.split(',').try_for_each(check_url).map_err(Failure::error)?;
    Ok(list.split(',').map(str::to_string).collect())
}

/// Names the problem of a peer URL as etcd's Go client does. The server reports only that some URL is invalid.
fn check_url(url: &str) -> Result<(), String> {
    let url = url.trim();
    let (scheme, rest) = url.split_once(':').unwrap_or(("", url));
    if url.contains(':') && !scheme.contains('/') && !scheme.starts_with(|first: char| first.is_ascii_alphabetic()) {
        let problem = match scheme.is_empty() {
            true => "missing protocol scheme",
            false => "first path segment in URL cannot contain colon",
        };
        return Err(format!("parse {}: {problem}", go::quote(url)));
    }
    let location = rest.strip_prefix("//").and_then(|rest| rest.split(['?', '#']).next());
    let location = location.unwrap_or_default();
    let (authority, path) = location.split_at(location.find('/').unwrap_or(location.len()));
    let port = authority
        .rsplit(['@', ']'])
        .next()
        .and_then(|host| host.rsplit_once(':'));
    match (scheme.to_ascii_lowercase().as_str(), port) {
        ("unix" | "unixs", _) => Ok(()),
        ("http" | "https", None) => Err(format!("URL address does not have the form \"host:port\": {url}")),
        ("http" | "https", Some((_, port))) if !port.bytes().all(|digit| digit.is_ascii_digit()) => {
            Err(format!("parse {}: invalid port \":{port}\" after host", go::quote(url)))
        }
        ("http" | "https", _) if !path.is_empty() => Err(format!("URL must not contain a path: {url}")),
        ("http" | "https", _) => Ok(()),
        _ => Err(format!("URL scheme must be http, https, unix, or unixs: {url}")),
    }
}

fn change(
    id: u64,
    action: &'static str,
    header: Option<ResponseHeader>,
    members: Vec<proto::Member>,
) -> MembershipChange {
    let list = MemberListResponse { header, members };
    MembershipChange { id, action, list }
}
