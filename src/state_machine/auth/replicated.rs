//! Reads the users and roles that a replicator sends, in slices.

use super::ROOT;
use super::encoded::{EncodedRole, RoleBuilder, merge_user_field};
use crate::fields::{self, Malformed};
use crate::limits::APPLY_BYTES_PER_COST;
use crate::limits::standby::STANDBY_NUMBER_MAX;
use bytes::Bytes;
use ringd_proto::authpb::User;
use ringd_storage::limits::pages::KEY_MAX_BYTES;
use ringd_wire_format::protobuf::Value;
use std::collections::BTreeMap;

/// A `ringdpb.AccountSet`, as far as it has been read. It keeps the last user and role of each name.
#[derive(Default)]
pub(crate) struct ReplicatedAccounts {
    pub(super) enabled: bool,
    pub(super) revision: u64,
    pub(super) users: BTreeMap<String, User>,
    pub(super) roles: BTreeMap<String, EncodedRole>,
    has_invalid_name: bool,
    bytes: Bytes,
    position: usize,
    /// The user or role that contains `position`, and its end.
    element: Option<(Element, usize)>,
}

enum Element {
    User(User),
    Role(RoleBuilder),
}

impl ReplicatedAccounts {
    pub(crate) fn new(bytes: Bytes) -> ReplicatedAccounts {
        ReplicatedAccounts {
            bytes,
            ..Default::default()
        }
    }

    /// Continues reading within `budget`. Returns true when the whole set is read, and known to be well-formed.
    pub(crate) fn step(&mut self, budget: &mut usize) -> Result<bool, Malformed> {
        while *budget > 0 && self.position < self.bytes.len() {
            let start = self.position;
            self.read_field()?;
            *budget = budget.saturating_sub(1 + (self.position - start) / APPLY_BYTES_PER_COST);
            match self.element.take_if(|(_, end)| *end == self.position) {
                Some((Element::User(user), _)) => {
                    let name = self.checked_name(&user.name);
                    self.users.insert(name, user);
                }
                Some((Element::Role(role), _)) => {
                    let role = role.finish();
                    let name = self.checked_name(&role.name);
                    self.roles.insert(name, role);
                }
                None => {}
            }
        }
        Ok(self.position == self.bytes.len())
    }

    fn read_field(&mut self) -> Result<(), Malformed> {
        let end = self.element.as_ref().map_or(self.bytes.len(), |(_, end)| *end);
        let mut rest = &self.bytes[self.position..end];
        let field = fields::take(&mut rest)?;
        self.position = end - rest.len();
        match (&mut self.element, field) {
            (Some((Element::User(user), _)), field) => merge_user_field(user, field)?,
            (Some((Element::Role(role), _)), field) => role.merge(&self.bytes, field)?,
            (None, (1, Value::Number(flag))) => self.enabled = flag != 0,
            (None, (2, Value::Number(revision))) => self.revision = revision,
            (None, (number @ (3 | 4), Value::Bytes(content))) => {
                let element = match number {
                    3 => Element::User(User::default()),
                    _ => Element::Role(RoleBuilder::default()),
                };
                self.element = Some((element, self.position));
                self.position -= content.len();
            }
            (None, _) => {}
        }
        Ok(())
    }

    fn checked_name(&mut self, name: &[u8]) -> String {
        self.has_invalid_name |= !(1..=KEY_MAX_BYTES).contains(&name.len()) || str::from_utf8(name).is_err();
        String::from_utf8_lossy(name).into_owned()
    }

    /// Fails unless these accounts can be stored, and root can still administer them afterwards.
    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        if self.has_invalid_name {
            return Err("the name of a user or role is empty, too long or not UTF-8");
        }
        let is_root = |user: &User| user.roles.iter().any(|role| role == ROOT);
        if self.enabled && !self.users.get(ROOT).is_some_and(is_root) {
            return Err("authentication is enabled without a root user");
        }
        if self.revision > STANDBY_NUMBER_MAX as u64 {
            return Err("the auth revision is too large");
        }
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn to_message(&self) -> ringd_proto::ringdpb::AccountSet {
        ringd_proto::ringdpb::AccountSet {
            enabled: self.enabled,
            revision: self.revision,
            users: self.users.values().cloned().collect(),
            roles: self.roles.values().map(EncodedRole::to_message).collect(),
        }
    }
}
