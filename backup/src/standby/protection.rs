//! Enables authentication in a standby cluster whose source has enabled it and so has shut the replicator out. The
//! standby cluster would otherwise go on serving every key to anybody.

use super::clusters::{Clusters, RoleStatus, change, identify, is_denied};
use super::fence_id::names_cluster;
use crate::limits::{POLL_INTERVAL, STANDBY_CALL_TIMEOUT};
use crate::{Error, Result};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use ringd_client::proto::admin::standby_change_request::Action;
use ringd_client::proto::admin::{
    AccountSet, AccountsExportRequest, ReplicatedChanges, StandbyAppendRequest, StandbyChangeRequest,
};
use ringd_client::proto::{AuthStatusRequest, User, UserAddOptions};
use ringd_client::{Client, Code};
use tokio::time::{MissedTickBehavior, interval};
use tracing::{error, warn};

const ROOT: &str = "root";

/// The users with which a ringd source enables authentication. It gives them only to a call that is already waiting,
/// so the calls overlap. Returns `None` if the source will give none.
pub(super) async fn await_enabling(source: &Client) -> Option<AccountSet> {
    let source = source.with_timeout(STANDBY_CALL_TIMEOUT);
    let mut calls = FuturesUnordered::new();
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut asks = true;
    loop {
        tokio::select! {
            _ = ticks.tick(), if asks => calls.push(source.call(AccountsExportRequest { awaits_enabling: true })),
            Some(result) = calls.next() => match result {
                Ok(response) if response.accounts.is_some() => return response.accounts,
                Err(error) if is_denied(&error) || error.code() == Code::Unimplemented => asks = false,
                _ => {}
            },
            else => return None,
        }
    }
}

/// Protects the destination if the source refuses this process, and logs the outcome. `users` are the newest that the
/// source has given, and `has_followed` says whether this process has already seen that the clusters belong together.
pub async fn protect(clusters: &Clusters, users: Option<AccountSet>, has_followed: bool) {
    match enable_authentication(clusters, users, has_followed).await {
        Ok(None) => {}
        Ok(Some(true)) => {
            warn!("the source has enabled authentication; enabled it in the standby too, with the last known users");
        }
        Ok(Some(false)) => error!(
            "the source has enabled authentication before its root user was copied; the standby cluster now refuses \
             every client, and needs a new copy, see docs/runbooks/standby-lag.md"
        ),
        Err(error) => error!(%error, "failed to enable authentication in the standby cluster; it may be unprotected"),
    }
}

/// Returns whether the destination has the source's root user, or `None` if it needs no protection from this process.
async fn enable_authentication(
    clusters: &Clusters,
    users: Option<AccountSet>,
    has_followed: bool,
) -> Result<Option<bool>> {
    let source = clusters.source.with_timeout(STANDBY_CALL_TIMEOUT);
    let destination = clusters.destination.with_timeout(STANDBY_CALL_TIMEOUT);
    if !matches!(identify(&source).await, Err(Error::Client(error)) if is_denied(&error)) {
        return Ok(None);
    }
    let own = match destination.call(AccountsExportRequest::default()).await {
        Err(error) if is_denied(&error) || error.code() == Code::Unimplemented => return Ok(None),
        response => response?.accounts.unwrap_or_default(),
    };
    let state = RoleStatus::read(&destination).await?.state;
    let Some(followed) = state.source.filter(|_| !own.enabled) else {
        return Ok(None);
    };
    // A mistyped endpoint must not lock the standby cluster of another source.
    if !has_followed {
        let header = source.call(AuthStatusRequest {}).await?.header.unwrap_or_default();
        if !names_cluster(followed.cluster_id, header.cluster_id) {
            return Ok(None);
        }
    }
    let mut users = users.filter(|users| users.revision >= own.revision).unwrap_or(own);
    let has_root = enable(&mut users);
    // A new epoch keeps this batch apart from those of any other replicator.
    let follow = StandbyChangeRequest {
        action: Action::Follow.into(),
        epoch: state.epoch,
        cluster_id: followed.cluster_id,
        prefixes: followed.prefixes,
        vacates: true,
        ..Default::default()
    };
    let changes = ReplicatedChanges {
        accounts: vec![users],
        ..Default::default()
    };
    let batch = StandbyAppendRequest {
        epoch: change(&destination, follow).await?.epoch,
        sequence: 1,
        changes: changes.encode_to_vec().into(),
        is_lagging: true,
        ..Default::default()
    };
    destination.call(batch).await?;
    Ok(Some(has_root))
}

/// Authentication needs a user `root` with its role. Returns false if that had to be added, without a password.
fn enable(accounts: &mut AccountSet) -> bool {
    accounts.enabled = true;
    if let Some(root) = accounts.users.iter_mut().find(|user| user.name == ROOT) {
        if !root.roles.iter().any(|role| role == ROOT) {
            root.roles.push(ROOT.to_string());
            root.roles.sort();
        }
        return true;
    }
    accounts.users.push(User {
        name: ROOT.into(),
        roles: vec![ROOT.to_string()],
        options: Some(UserAddOptions { no_password: true }),
        ..Default::default()
    });
    false
}
