//! Refuses data directories whose import or export would succeed, but yield the wrong member or one that cannot start.

use super::directories::SnapAndWalDirs;
use super::error::{ConversionError, failed, invalid};
use super::etcd_database::EtcdDatabase;
use super::files::unless_absent;
use crate::limits::LOCK_RETRY_INTERVAL;
use ringd_log_core::boot::database::has_files_of_ringd;
use ringd_state_machine::auth::Accounts;
use ringd_state_machine::state::backend::names;
use ringd_state_machine::state::members::Member;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The member that the server's flags describe.
#[derive(Clone, Copy, Debug)]
pub struct ConfiguredMember<'a> {
    pub name: &'a str,
    pub peer_urls: &'a [String],
}

/// Waits until no etcd uses the WAL. The database's lock does not show that if `--wal-dir` is another member's.
pub(super) fn wait_for_unlocked_wal(directories: &SnapAndWalDirs, timeout: Duration) -> Result<(), ConversionError> {
    let began = Instant::now();
    while let Some(path) = locked_segment(directories)? {
        if began.elapsed() >= timeout {
            return Err(ConversionError::WalLocked { path });
        }
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }
    Ok(())
}

fn locked_segment(directories: &SnapAndWalDirs) -> Result<Option<PathBuf>, ConversionError> {
    for name in directories.segments()? {
        let path = directories.wal.join(name.file_name());
        let is_locked = directories.files.system.is_locked(&path).map_err(failed("open", &path));
        // A running etcd purges old segments.
        if unless_absent(is_locked)? == Some(true) {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Refuses a WAL whose owner the flags do not describe at all, while they do describe another member. etcd ignores
/// these flags at a restart, so any weaker mismatch is accepted.
pub(super) fn check_wal_owner(
    directories: &SnapAndWalDirs,
    members: &BTreeMap<u64, Member>,
    owner_id: u64,
    configured: ConfiguredMember<'_>,
) -> Result<(), ConversionError> {
    let is_configured = |member: &&Member| {
        member.name == configured.name || member.peer_urls.iter().any(|url| configured.peer_urls.contains(url))
    };
    let owner = members.get(&owner_id).filter(|owner| !is_configured(owner));
    let (Some(owner), Some(other)) = (owner, members.values().find(is_configured)) else {
        return Ok(());
    };
    let problem = format!(
        "it is the WAL of member {:?} ({:x}), but --name or --initial-advertise-peer-urls describes member {:?} \
         ({:x}); correct --wal-dir and --data-dir, or those flags",
        owner.name, owner.id, other.name, other.id
    );
    Err(invalid(&directories.wal, problem))
}

/// Validates users and roles as a startup does. etcd 3.5 and 3.6 accept names that are not UTF-8.
pub(super) fn check_accounts(database: &EtcdDatabase) -> Result<(), ConversionError> {
    let refuse = |kind: &str, name: &[u8], reason: &str| {
        let cause = match std::str::from_utf8(name) {
            Ok(_) if kind == "user" => format!("is invalid ({reason}), probably because a role's name is not UTF-8"),
            Ok(_) => format!("is invalid ({reason})"),
            Err(_) => "has a name that is not UTF-8, which ringd does not support".to_string(),
        };
        let problem = format!(
            "the {kind} \"{}\" {cause}; start etcd, replace the {kind} (`etcdctl {kind} delete`, with etcdctl 3.5), \
             and stop etcd with SIGTERM",
            name.escape_ascii()
        );
        invalid(&database.path, problem)
    };
    let mut accounts = Accounts::default();
    // Roles come first, because deleting a role also repairs its users.
    database.for_each(names::AUTH_ROLES, |key, value| {
        accounts
            .restore_role(key, value)
            .map_err(|reason| refuse("role", key, reason))
    })?;
    database.for_each(names::AUTH_USERS, |key, value| {
        accounts
            .restore_user(key, value)
            .map_err(|reason| refuse("user", key, reason))
    })
}

/// Refuses the empty database that etcd creates in ringd's directory if `member/snap/db` was deleted.
pub fn check_stray_database(directories: &SnapAndWalDirs) -> Result<(), ConversionError> {
    let path = directories.database();
    // A database that cannot be read is reported by the caller's next step.
    let is_empty = || {
        let is_empty = EtcdDatabase::open(&directories.files, &path).and_then(|database| database.is_empty());
        directories.belongs_to_etcd().unwrap_or(false) && is_empty.unwrap_or(false)
    };
    if !has_files_of_ringd(&directories.files.names_in(&directories.snap)?) || !is_empty() {
        return Ok(());
    }
    let problem = "it is an empty database, which etcd creates if ringd's file of that name was deleted. Stop etcd, \
                   remove this empty member/snap/db, and try again";
    Err(invalid(&path, problem))
}

/// Refuses a database that is a symbolic link: an import or export would replace and save the link, not its target.
pub(super) fn check_not_linked(directories: &SnapAndWalDirs) -> Result<(), ConversionError> {
    let path = directories.database();
    let problem = "it is a symbolic link, which cannot be converted; move the file here, or link member/snap instead";
    match unless_absent(directories.files.status(&path))?.is_some_and(|found| found.is_link) {
        true => Err(invalid(&path, problem)),
        false => Ok(()),
    }
}
