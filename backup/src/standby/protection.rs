//! Enables authentication in a standby cluster whose source has enabled it and so has shut the replicator out. The
//! standby cluster would otherwise go on serving every key to anybody.
//!
//! If the source's user `root` was not copied in time, the standby cluster gets a provisional one. Its password is the
//! digest of all keys at the standby cluster's revision. So a replicator that may read those keys at the source can log
//! in and copy the real users, and nobody can log in who does not have the keys already.

use super::clusters::{Clusters, RoleStatus, change, identify, is_denied};
use super::copy::read_accounts;
use super::fence_id::names_cluster;
use crate::limits::{POLL_INTERVAL, STANDBY_CALL_TIMEOUT};
use crate::run::backlog::Backlog;
use crate::run::connection::Connection;
use crate::run::continuity::{Pace, read_keys};
use crate::{Error, Recipients, Result};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use ringd_client::proto::admin::standby_change_request::Action;
use ringd_client::proto::admin::{
    AccountSet, AccountsExportRequest, ReplicatedChanges, StandbyAppendRequest, StandbyChangeRequest,
};
use ringd_client::proto::{AuthStatusRequest, User};
use ringd_client::{Client, Code};
use std::path::Path;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{debug, error, info, warn};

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
            "the source has enabled authentication before its root user was copied; the standby cluster refuses every \
             client until the replicator is started with a user that has the root role"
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
    let status = RoleStatus::read(&destination).await?;
    let Some(followed) = status.state.source.as_ref().filter(|_| !own.enabled) else {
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
    let has_root = users.users.iter().any(|user| user.name == ROOT);
    // During its initial copy, a standby cluster serves no keys.
    if !has_root && followed.is_copying {
        return Ok(None);
    }
    let epoch = take_epoch(&destination, &status).await?;
    if !has_root {
        let revision = revision_of(&destination).await?;
        let password = provisional_password(&destination, revision, &followed.prefixes).await?;
        let hash = bcrypt::hash_with_salt(password, bcrypt::DEFAULT_COST, rand::random());
        users.users.push(User {
            name: ROOT.into(),
            password: hash.expect("the default cost is valid").to_string().into(),
            ..Default::default()
        });
    }
    enable(&mut users);
    set_accounts(&destination, epoch, users).await?;
    Ok(Some(has_root))
}

/// Replaces a provisional user `root` of the destination with the source's users. `connect` gives a client of the
/// destination with this password of `root`, or an anonymous one.
pub async fn replace_provisional_root(
    clusters: &Clusters,
    prefixes: &[Bytes],
    connect: impl Fn(Option<String>) -> Option<Client>,
) {
    if !matches!(RoleStatus::read(&clusters.destination).await, Err(Error::Client(error)) if is_denied(&error)) {
        return;
    }
    let connect = |password| {
        let client = connect(password).ok_or_else(|| Error::Config("the destination takes no password".to_string()))?;
        Ok::<_, Error>(client.with_allow_stale(true).with_timeout(STANDBY_CALL_TIMEOUT))
    };
    let replace = async {
        let source = clusters.source.with_timeout(STANDBY_CALL_TIMEOUT);
        let revision = revision_of(&connect(None)?).await?;
        let destination = connect(Some(provisional_password(&source, revision, prefixes).await?))?;
        let status = RoleStatus::read(&destination).await?;
        let users = read_accounts(&source.to_member(&clusters.spool_directory), &source, true).await?;
        set_accounts(&destination, take_epoch(&destination, &status).await?, users).await
    };
    match replace.await {
        Ok(()) => info!("copied the users with which the source has enabled authentication"),
        // The credentials are just wrong, which the replicator goes on to report.
        Err(Error::Client(error)) if is_denied(&error) => {
            debug!(%error, "the destination has no provisional root user")
        }
        Err(error) => warn!(
            %error,
            "failed to log in to the destination by its keys; if the source has compacted its revision, it needs a new \
             copy"
        ),
    }
}

/// Anybody may ask for the revision in this way.
async fn revision_of(cluster: &Client) -> Result<i64> {
    Ok(cluster
        .call(AuthStatusRequest {})
        .await?
        .header
        .unwrap_or_default()
        .revision)
}

async fn provisional_password(cluster: &Client, revision: i64, prefixes: &[Bytes]) -> Result<String> {
    let member = cluster.to_member(Path::new(""));
    let backlog = Backlog::after(revision, &Recipients::default()).without_changes();
    let read = read_keys(&member, &backlog, prefixes, Pace::Unlimited);
    Ok(backlog.collect_during(&member, read).await?.value())
}

/// A new epoch keeps this process's batch apart from those of any other replicator.
async fn take_epoch(destination: &Client, status: &RoleStatus) -> Result<u64> {
    let followed = status.state.source.as_ref().ok_or(Error::Displaced)?;
    let follow = StandbyChangeRequest {
        action: Action::Follow.into(),
        epoch: status.state.epoch,
        cluster_id: followed.cluster_id,
        prefixes: followed.prefixes.clone(),
        vacates: true,
        ..Default::default()
    };
    Ok(change(destination, follow).await?.epoch)
}

async fn set_accounts(destination: &Client, epoch: u64, users: AccountSet) -> Result<()> {
    let changes = ReplicatedChanges {
        accounts: vec![users],
        ..Default::default()
    };
    let batch = StandbyAppendRequest {
        epoch,
        sequence: 1,
        changes: changes.encode_to_vec().into(),
        is_lagging: true,
        ..Default::default()
    };
    destination.call(batch).await?;
    Ok(())
}

/// Authentication needs the user `root` to have its role.
fn enable(accounts: &mut AccountSet) {
    accounts.enabled = true;
    for root in accounts.users.iter_mut().filter(|user| user.name == ROOT) {
        if !root.roles.iter().any(|role| role == ROOT) {
            root.roles.push(ROOT.to_string());
            root.roles.sort();
        }
    }
}
