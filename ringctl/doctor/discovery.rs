//! Finds the members from the given endpoints, without a quorum.

use super::probe::{Access, Contact, Unknown, by};
use super::settings::Settings;
use super::text::clean;
use futures_util::stream::{FuturesUnordered, StreamExt};
use ringctl_online::failure::{Failure, FailureKind, Result, exit};
use ringctl_online::metrics::{ACTIVE_PEERS, KNOWN_PEERS};
use ringd_client::Reason;
use ringd_client::proto::MemberListRequest;
use std::time::Duration;
use tokio::time::Instant;

/// A member as the cluster lists it. The serde form is that of `/members` on a peer URL.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub(crate) struct Listing {
    pub id: u64,
    pub name: String,
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "isLearner")]
    pub is_learner: bool,
    /// The cluster that lists it, if the source of the list says.
    #[serde(skip)]
    pub cluster_id: Option<u64>,
}

/// The members. If no endpoint lists them, also the causes; the members then have only IDs, or are missing.
pub(super) async fn discover(access: &Access, timeout: Duration) -> Result<(Vec<Listing>, Vec<Unknown>)> {
    let endpoints = access.connector.endpoints.iter();
    let mut attempts: FuturesUnordered<_> = endpoints
        .map(|url| async move { (url, list(access, url, timeout).await) })
        .collect();
    let mut ids = Vec::new();
    let mut problems = Vec::new();
    let mut sole = None;
    while let Some((url, listed)) = attempts.next().await {
        match listed {
            // It may have started empty, beside the cluster that another endpoint lists.
            Ok(members) if members.len() == 1 => sole = sole.or(Some(members)),
            Ok(members) => return Ok((members.into_iter().map(Listing::cleaned).collect(), Vec::new())),
            Err((cause, _)) if is_wrong_login(&cause) && sole.is_none() => {
                return Err(Failure::new(exit::BAD_CONNECTION, cause.to_string()).with_kind(FailureKind::Denied));
            }
            Err((cause, known)) => {
                problems.push(cause.after(&format!("{} gives no member list", clean(url))));
                ids = std::cmp::max_by_key(known, ids, Vec::len);
            }
        }
    }
    if let Some(members) = sole {
        return Ok((members.into_iter().map(Listing::cleaned).collect(), Vec::new()));
    }
    let members = ids.into_iter().map(|id| Listing {
        id,
        ..Listing::default()
    });
    Ok((members.collect(), problems))
}

fn is_wrong_login(cause: &Unknown) -> bool {
    matches!(cause.reason, Some(Reason::AuthFailed | Reason::InvalidAuthToken))
}

/// An endpoint's member list, or else the IDs in its metrics.
async fn list(access: &Access, url: &str, timeout: Duration) -> Result<Vec<Listing>, (Unknown, Vec<u64>)> {
    let deadline = Instant::now() + timeout;
    let early = deadline - timeout / 4;
    let contact = access.contact(url, early).await.map_err(|cause| (cause, Vec::new()))?;
    let cause = match by(early, contact.client.call(MemberListRequest { linearizable: false })).await {
        Ok(list) => {
            let members = list.members.into_iter().map(|member| Listing {
                id: member.id,
                name: member.name,
                client_urls: member.client_ur_ls,
                peer_urls: member.peer_ur_ls,
                is_learner: member.is_learner,
                cluster_id: list.header.map(|header| header.cluster_id),
            });
            return Ok(members.collect());
        }
        Err(cause) if is_wrong_login(&cause) => return Err((cause, Vec::new())),
        Err(cause) => cause,
    };
    let metrics = match &contact.metrics {
        Ok(metrics) => metrics,
        Err(_) if cause.reason.is_some() => return Err((cause, Vec::new())),
        Err(of_http) => return Err((of_http.clone(), Vec::new())),
    };
    let own = metrics.member_id();
    let mut ids = metrics.ids(KNOWN_PEERS, "Remote");
    // etcd 3.5 lacks that series.
    if ids.is_empty() {
        ids = metrics.ids(ACTIVE_PEERS, "Remote");
        ids.extend(own);
    }
    let settings = Settings::fetch(access, &contact, deadline - timeout / 8).await;
    let members = list_at_peer_url(access, &contact, &settings, deadline).await;
    members
        .filter(|members| members.iter().any(|member| Some(member.id) == own))
        .ok_or((cause, ids))
}

/// A learner, a member that catches up and one that cannot log a user in list the members only on their peer URL.
async fn list_at_peer_url(
    access: &Access,
    contact: &Contact,
    settings: &Settings,
    deadline: Instant,
) -> Option<Vec<Listing>> {
    let origin = access.origin(settings.urls("initial-advertise-peer-urls").first()?);
    if origin.is_local() && !contact.origin.is_local() {
        return None;
    }
    let response = by(deadline, origin.get(&access.connector, "/members")).await.ok()?;
    serde_json::from_str(&response.body).ok()
}

impl Listing {
    fn cleaned(mut self) -> Listing {
        self.name = clean(&self.name);
        for url in self.client_urls.iter_mut().chain(&mut self.peer_urls) {
            *url = match (url.split_once("://"), url.rsplit_once('@')) {
                (Some((scheme, _)), Some((_credentials, host))) => clean(format!("{scheme}://{host}")),
                _ => clean(url.as_str()),
            };
        }
        self
    }
}
