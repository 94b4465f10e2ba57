//! A difference between ringd's result and etcd's. It never holds a value or a password hash.

use ringctl_online::go;
use std::fmt;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    /// What differs: `entry`, `key`, `revision`, `compaction`, `lease`, `user`, `role`, `alarm` or `auth`.
    pub subject: &'static str,
    /// Which key, lease, user, role or alarm that is.
    pub name: Option<Vec<u8>>,
    pub revision: Option<i64>,
    pub detail: String,
}

impl Difference {
    /// A difference in something of which a store has only one.
    pub(super) fn of<T: PartialEq + fmt::Display>(
        subject: &'static str,
        what: &str,
        ringd: T,
        etcd: T,
    ) -> Option<Difference> {
        Some(Difference {
            subject,
            name: None,
            revision: None,
            detail: unequal(what, ringd, etcd)?,
        })
    }
}

/// Describes two figures, if they differ.
pub(super) fn unequal<T: PartialEq + fmt::Display>(what: &str, ringd: T, etcd: T) -> Option<String> {
    (ringd != etcd).then(|| format!("{what} is {ringd} in ringd and {etcd} in etcd"))
}

impl fmt::Display for Difference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(revision) = self.revision {
            write!(formatter, "revision {revision}, ")?;
        }
        if let Some(name) = &self.name {
            write!(formatter, "{} {}: ", self.subject, go::quote(name))?;
        }
        formatter.write_str(&self.detail)
    }
}
