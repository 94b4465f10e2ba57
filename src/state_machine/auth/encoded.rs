//! Reads users and roles from their encoding, without decoding their lists.

use super::ROOT;
use crate::fields::{self, Malformed};
use crate::limits::standby::STANDBY_NUMBER_MAX;
use bytes::Bytes;
use prost::encoding::{bytes as bytes_field, message};
use ringd_base::protobuf::Value;
use ringd_proto::authpb::{Permission, Role, User, UserAddOptions};
use ringd_storage::limits::pages::KEY_MAX_BYTES;

/// A well-formed `authpb.Role`. Roles stay encoded, so they take no more memory than in the log, and clones share it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EncodedRole {
    pub name: Bytes,
    pub bytes: Bytes,
}

impl EncodedRole {
    /// Encodes a role canonically, into memory of its own.
    pub fn new(name: &[u8], permissions: impl IntoIterator<Item = Permission>) -> EncodedRole {
        let name = Bytes::copy_from_slice(name);
        let mut bytes = Vec::new();
        bytes_field::encode(1, &name, &mut bytes);
        for permission in permissions {
            message::encode(2, &permission, &mut bytes);
        }
        let bytes = bytes.into_boxed_slice().into();
        EncodedRole { name, bytes }
    }

    pub fn parse(bytes: Bytes) -> Result<EncodedRole, Malformed> {
        let mut name = &[][..];
        for field in fields::all(&bytes) {
            match field? {
                (1, Value::Bytes(last)) => name = last,
                (2, Value::Bytes(permission)) => fields::all(permission).try_for_each(|field| field.map(drop))?,
                _ => {}
            }
        }
        let name = bytes.slice_ref(name);
        Ok(EncodedRole { name, bytes })
    }

    /// A copy that keeps no log entry alive, and that equals every other copy of the same role.
    pub fn canonical(&self) -> EncodedRole {
        EncodedRole::new(&self.name, self.permissions())
    }

    pub fn permissions(&self) -> impl Iterator<Item = Permission> {
        fields::list(&self.bytes, 2).map(|encoded| {
            let mut permission = Permission::default();
            for field in fields::all(encoded).flatten() {
                match field {
                    (1, Value::Number(kind)) => permission.perm_type = kind as i32,
                    (2, Value::Bytes(key)) => permission.key = self.bytes.slice_ref(key),
                    (3, Value::Bytes(end)) => permission.range_end = self.bytes.slice_ref(end),
                    _ => {}
                }
            }
            permission
        })
    }

    pub fn to_message(&self) -> Role {
        Role {
            name: self.name.clone(),
            key_permission: self.permissions().collect(),
        }
    }
}

/// A well-formed `authpb.User`.
#[derive(Default)]
pub(super) struct EncodedUser<'a> {
    pub name: &'a [u8],
    password: &'a [u8],
    options: Option<UserAddOptions>,
    changed_revision: u64,
    bytes: &'a [u8],
}

impl<'a> EncodedUser<'a> {
    pub fn parse(bytes: &'a [u8]) -> Result<EncodedUser<'a>, Malformed> {
        let mut user = EncodedUser {
            bytes,
            ..Default::default()
        };
        for field in fields::all(bytes) {
            match field? {
                (1, Value::Bytes(name)) => user.name = name,
                (2, Value::Bytes(password)) => user.password = password,
                (3, Value::Bytes(role)) if str::from_utf8(role).is_err() => return Err(Malformed),
                (4, Value::Bytes(encoded)) => {
                    let options = user.options.get_or_insert_default();
                    for option in fields::all(encoded) {
                        if let (1, Value::Number(flag)) = option? {
                            options.no_password = flag != 0;
                        }
                    }
                }
                (100, Value::Number(revision)) => user.changed_revision = revision,
                _ => {}
            }
        }
        Ok(user)
    }

    fn roles(&self) -> impl Iterator<Item = &'a str> {
        fields::list(self.bytes, 3).flat_map(str::from_utf8)
    }

    pub fn to_message(&self) -> User {
        let mut roles = Vec::with_capacity(self.roles().count());
        roles.extend(self.roles().map(String::from));
        User {
            name: Bytes::copy_from_slice(self.name),
            password: Bytes::copy_from_slice(self.password),
            roles,
            options: self.options,
            changed_revision: self.changed_revision,
        }
    }
}

/// A well-formed `ringdpb.AccountSet`.
#[derive(Default)]
pub(crate) struct EncodedAccounts {
    pub(super) enabled: bool,
    pub(super) revision: u64,
    has_invalid_name: bool,
    has_root: bool,
    bytes: Bytes,
}

impl EncodedAccounts {
    pub fn parse(bytes: Bytes) -> Result<EncodedAccounts, Malformed> {
        let is_valid = |name: &[u8]| (1..=KEY_MAX_BYTES).contains(&name.len()) && str::from_utf8(name).is_ok();
        let mut set = EncodedAccounts::default();
        for field in fields::all(&bytes) {
            match field? {
                (1, Value::Number(flag)) => set.enabled = flag != 0,
                (2, Value::Number(revision)) => set.revision = revision,
                (3, Value::Bytes(user)) => {
                    let user = EncodedUser::parse(user)?;
                    set.has_invalid_name |= !is_valid(user.name);
                    if user.name == ROOT.as_bytes() {
                        set.has_root = user.roles().any(|role| role == ROOT);
                    }
                }
                (4, Value::Bytes(role)) => {
                    set.has_invalid_name |= !is_valid(&EncodedRole::parse(bytes.slice_ref(role))?.name);
                }
                _ => {}
            }
        }
        Ok(EncodedAccounts { bytes, ..set })
    }

    /// Fails unless these accounts can be stored, and root can still administer them afterwards.
    pub fn validate(&self) -> Result<(), &'static str> {
        if self.has_invalid_name {
            return Err("the name of a user or role is empty, too long or not UTF-8");
        }
        if self.enabled && !self.has_root {
            return Err("authentication is enabled without a root user");
        }
        if self.revision > STANDBY_NUMBER_MAX as u64 {
            return Err("the auth revision is too large");
        }
        Ok(())
    }

    pub(super) fn users(&self) -> impl Iterator<Item = EncodedUser<'_>> {
        fields::list(&self.bytes, 3).flat_map(EncodedUser::parse)
    }

    pub(super) fn roles(&self) -> impl Iterator<Item = EncodedRole> {
        fields::list(&self.bytes, 4).flat_map(|role| EncodedRole::parse(self.bytes.slice_ref(role)))
    }

    #[cfg(test)]
    pub fn to_message(&self) -> ringd_proto::ringdpb::AccountSet {
        ringd_proto::ringdpb::AccountSet {
            enabled: self.enabled,
            revision: self.revision,
            users: self.users().map(|user| user.to_message()).collect(),
            roles: self.roles().map(|role| role.canonical().to_message()).collect(),
        }
    }
}
