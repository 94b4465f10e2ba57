//! Decides who may access a salvaged store. A lost record never lets anybody in.

use super::checkpoint::Rows;
use super::report::{Loss, LossKind};
use prost::Message;
use ringctl_data_files::ringd_buckets::use_full_names;
use ringctl_output::stderr_line;
use ringd_proto::authpb::User;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::auth::ROOT;
use ringd_state_machine::state::backend::names::{AUTH_ENABLED, AUTH_REVISION};
use ringd_storage::pages::TreeId;
use ringd_wire_format::bounded;
use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};

/// etcd's default for `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;
/// bcrypt ignores what follows.
const PASSWORD_BYTES_MAX: usize = 72;

#[derive(clap::Args)]
pub(crate) struct AccessFlags {
    /// Root's new password, if root is lost or users may be outdated. Turns authentication on, and deletes such users
    #[arg(long, value_name = "FILE")]
    root_password_file: Option<PathBuf>,
    /// Keep users, roles and authentication as found, although they may be outdated
    #[arg(long)]
    pub trust_users: bool,
}

/// Where the replayed users and roles may differ from the member's.
#[derive(Default)]
pub(crate) struct AccessDoubts {
    /// Whether users are missing.
    pub lacks_users: bool,
    /// Whether any rows about access are missing.
    pub is_incomplete: bool,
    /// Whether changes may be missing, so that access which was revoked is back.
    pub is_outdated: bool,
    /// Whether a request had a user, which shows that authentication was on at the time.
    has_seen_user: bool,
    must_enable: bool,
    /// The users and roles that may have more access than on the member.
    dropped: BTreeSet<(TreeId, String)>,
}

impl AccessDoubts {
    /// Notes the outcome of a replayed request. One that restricts access may fail only because of what is lost.
    pub(super) fn observe(&mut self, request: &InternalRaftRequest, has_failed: bool) {
        if !self.is_incomplete && !self.is_outdated {
            return;
        }
        self.has_seen_user |= request
            .header
            .as_ref()
            .is_some_and(|header| !header.username.is_empty());
        if !has_failed {
            // The member has refused this if the user was one of the lost ones.
            let added = request.auth_user_add.iter().filter(|_| self.lacks_users);
            self.dropped.extend(added.map(|add| (TreeId::Users, add.name.clone())));
            return;
        }
        self.must_enable |= request.auth_enable.is_some();
        let users = (request.auth_user_delete.iter().map(|delete| &delete.name))
            .chain(request.auth_user_change_password.iter().map(|change| &change.name))
            .chain(request.auth_user_revoke_role.iter().map(|revoke| &revoke.name));
        self.dropped.extend(users.map(|name| (TreeId::Users, name.clone())));
        // A grant can replace a wider permission for the same keys.
        let roles = (request.auth_role_delete.iter().map(|delete| &delete.role))
            .chain(request.auth_role_revoke_permission.iter().map(|revoke| &revoke.role))
            .chain(request.auth_role_grant_permission.iter().map(|grant| &grant.name));
        self.dropped.extend(roles.map(|name| (TreeId::Roles, name.clone())));
    }

    /// Changes `rows` so that they grant no more than the member did, and returns whether authentication is on.
    pub(super) fn settle(
        &self,
        rows: &mut Rows,
        flags: &AccessFlags,
        losses: &mut Vec<Loss>,
    ) -> Result<bool, Box<dyn Error>> {
        for tree in [TreeId::Users, TreeId::Roles] {
            use_full_names(rows.entry(tree).or_default());
        }
        let was_enabled = rows[&TreeId::Meta].get(AUTH_ENABLED).is_some_and(|value| value == &[1]);
        if !self.is_incomplete && !self.is_outdated {
            return Ok(was_enabled);
        }
        let has_traces = was_enabled || has_root(rows) || self.lacks_users || self.has_seen_user;
        // Lost entries may have created root and enabled authentication without leaving any trace.
        let may_be_enabled = has_traces || flags.root_password_file.is_some();
        let drops_users = self.is_outdated && may_be_enabled && !flags.trust_users;
        let is_enabled = was_enabled || self.must_enable || drops_users;
        if self.is_outdated && !is_enabled {
            stderr_line!(
                "Warning: authentication is off in the backup, but the lost writes may have enabled it. If they did, \
                 salvage again with --root-password-file and without --trust-users"
            );
        }
        let mut dropped = self.dropped.clone();
        if drops_users {
            let users = rows[&TreeId::Users].keys();
            dropped.extend(users.map(|name| (TreeId::Users, String::from_utf8_lossy(name).into())));
        }
        for (tree, name) in dropped {
            if rows.entry(tree).or_default().remove(name.as_bytes()).is_some() {
                let kind = if tree == TreeId::Users {
                    LossKind::User
                } else {
                    LossKind::Role
                };
                losses.push(Loss::of_key(
                    kind,
                    name.as_bytes(),
                    "deleted, because its access may have been restricted",
                ));
            }
        }
        // Tokens that were issued before must not match the revision.
        let meta = rows.entry(TreeId::Meta).or_default();
        let stored = meta.get(AUTH_REVISION).and_then(|value| value.first_chunk());
        let revision = stored
            .map_or(1, |bytes| u64::from_be_bytes(*bytes))
            .saturating_add(u32::MAX.into());
        meta.insert(AUTH_REVISION.to_vec(), revision.to_be_bytes().to_vec());
        meta.insert(AUTH_ENABLED.to_vec(), vec![u8::from(is_enabled)]);
        if is_enabled && !has_root(rows) {
            let path = flags
                .root_password_file
                .as_deref()
                .ok_or_else(|| refusal(drops_users))?;
            let root = new_root(path, revision).map_err(|error| format!("{}: {error}", path.display()))?;
            (rows.entry(TreeId::Users).or_default()).insert(ROOT.into(), root.encode_to_vec());
            losses.push(Loss::of_key(
                LossKind::User,
                ROOT.as_bytes(),
                "created with the given password",
            ));
        }
        Ok(is_enabled)
    }
}

/// Whether the user exists that authentication cannot be turned on without.
pub(super) fn has_root(rows: &Rows) -> bool {
    let root = rows[&TreeId::Users].get(ROOT.as_bytes());
    let root = root.and_then(|root| bounded::decode::<User>(&root[..]).ok());
    root.is_some_and(|root| root.roles.iter().any(|role| role == ROOT))
}

fn refusal(drops_users: bool) -> &'static str {
    if drops_users {
        return "changes to users and roles may be lost, so access that was revoked could come back; nothing was \
                written. Add --root-password-file to turn authentication on with root as the only user, or \
                --trust-users if you know that access did not change lately";
    }
    "the user root is lost, and authentication was or may have been on; nothing was written. Add \
     --root-password-file to create root again"
}

fn new_root(password_file: &Path, revision: u64) -> Result<User, Box<dyn Error>> {
    let password = ringd_config::input::secret(&std::fs::read(password_file)?)?;
    ringctl_online::password::warn_of_blanks(&password, "--root-password-file");
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        return Err(format!("a password must have 1 to {PASSWORD_BYTES_MAX} bytes").into());
    }
    let hash = bcrypt::hash_with_result(password, BCRYPT_COST)?;
    Ok(User {
        name: ROOT.into(),
        password: hash.format_for_version(bcrypt::Version::TwoA).into(),
        roles: vec![ROOT.to_string()],
        options: Some(Default::default()),
        changed_revision: revision,
    })
}
