//! Reads users and roles from their encoding, one field at a time.

use crate::fields::{self, Malformed};
use bytes::Bytes;
use prost::encoding::{bytes as bytes_field, message};
use ringd_proto::authpb::{Permission, Role, User};
use ringd_wire_format::protobuf::Value;

/// A well-formed `authpb.Role`. Roles stay encoded, so they take no more memory than in the log, and clones share it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EncodedRole {
    pub name: Bytes,
    pub bytes: Bytes,
}

impl EncodedRole {
    /// Encodes a role canonically, into memory of its own.
    pub(super) fn new(name: &[u8], permissions: impl IntoIterator<Item = Permission>) -> EncodedRole {
        let mut role = RoleBuilder {
            name: name.to_vec(),
            permissions: Vec::new(),
        };
        for permission in permissions {
            message::encode(2, &permission, &mut role.permissions);
        }
        role.finish()
    }

    pub(super) fn parse(bytes: &Bytes) -> Result<EncodedRole, Malformed> {
        let mut role = RoleBuilder::default();
        fields::all(bytes).try_for_each(|field| role.merge(bytes, field?))?;
        Ok(role.finish())
    }

    pub(super) fn permissions(&self) -> impl Iterator<Item = Permission> {
        fields::list(&self.bytes, 2).flat_map(|encoded| parse_permission(&self.bytes, encoded))
    }

    pub(super) fn to_message(&self) -> Role {
        Role {
            name: self.name.clone(),
            key_permission: self.permissions().collect(),
        }
    }
}

/// Builds a role that keeps no log entry alive, and that equals every other encoding of the same role.
#[derive(Default)]
pub(super) struct RoleBuilder {
    name: Vec<u8>,
    permissions: Vec<u8>,
}

impl RoleBuilder {
    /// Adds a field, which lies within `source`.
    pub(super) fn merge(&mut self, source: &Bytes, field: (u32, Value<'_>)) -> Result<(), Malformed> {
        match field {
            (1, Value::Bytes(name)) => name.clone_into(&mut self.name),
            (2, Value::Bytes(encoded)) => {
                message::encode(2, &parse_permission(source, encoded)?, &mut self.permissions)
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn finish(self) -> EncodedRole {
        let mut bytes = Vec::with_capacity(bytes_field::encoded_len(1, &self.name) + self.permissions.len());
        bytes_field::encode(1, &self.name, &mut bytes);
        bytes.extend_from_slice(&self.permissions);
        EncodedRole {
            name: self.name.into_boxed_slice().into(),
            bytes: bytes.into(),
        }
    }
}

fn parse_permission(source: &Bytes, encoded: &[u8]) -> Result<Permission, Malformed> {
    let mut perm_type = 0;
    let mut key = &[][..];
    let mut range_end = &[][..];
    for field in fields::all(encoded) {
        match field? {
            (1, Value::Number(kind)) => perm_type = kind as i32,
            (2, Value::Bytes(last)) => key = last,
            (3, Value::Bytes(last)) => range_end = last,
            _ => {}
        }
    }
    Ok(Permission {
        perm_type,
        key: source.slice_ref(key),
        range_end: source.slice_ref(range_end),
    })
}

pub(super) fn parse_user(bytes: &[u8]) -> Result<User, Malformed> {
    let mut user = User::default();
    fields::all(bytes).try_for_each(|field| merge_user_field(&mut user, field?))?;
    Ok(user)
}

pub(super) fn merge_user_field(user: &mut User, field: (u32, Value<'_>)) -> Result<(), Malformed> {
    match field {
        (1, Value::Bytes(name)) => user.name = Bytes::copy_from_slice(name),
        (2, Value::Bytes(password)) => user.password = Bytes::copy_from_slice(password),
        (3, Value::Bytes(role)) => user.roles.push(str::from_utf8(role).map_err(|_| Malformed)?.into()),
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
    Ok(())
}
