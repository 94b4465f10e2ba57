//! Compares leases, users, roles and alarms.
//!
//! A lease's remaining time is left out, because etcd 3.5 stores it only with an experimental flag.

use super::difference::{Difference, unequal};
use ringctl_online::go;
use ringd_proto::authpb::{Role, User};
use ringd_state_machine::state::backend::{Row, names};
use ringd_state_machine::state::lease::LessorConfig;
use std::collections::BTreeMap;

/// etcd raises a shorter TTL to 1.5 election timeouts, and allows a timeout of up to 50 seconds.
const MIN_TTL_MAX_S: i64 = 75;

/// The maps' keys are the names that a report shows.
#[derive(Default)]
pub(crate) struct Metadata {
    /// The granted TTLs.
    pub leases: BTreeMap<Vec<u8>, i64>,
    pub users: BTreeMap<Vec<u8>, User>,
    pub roles: BTreeMap<Vec<u8>, Role>,
    pub alarms: BTreeMap<Vec<u8>, ()>,
    is_auth_enabled: bool,
    auth_revision: u64,
}

impl Metadata {
    pub(super) const BUCKETS: [&[u8]; 5] = [
        names::LEASE,
        names::AUTH_USERS,
        names::AUTH_ROLES,
        names::AUTH,
        names::ALARM,
    ];

    pub(super) fn add(&mut self, row: Row) {
        match row {
            Row::Lease(lease) => drop(self.leases.insert(go::lease_id(lease.id).into(), lease.ttl)),
            Row::User(user) => drop(self.users.insert(user.name.to_vec(), user)),
            Row::Role(role) => drop(self.roles.insert(role.name.to_vec(), role)),
            Row::Alarm(alarm) => {
                let name = format!("{} of {:x}", alarm.alarm().as_str_name(), alarm.member_id);
                self.alarms.insert(name.into(), ());
            }
            Row::AuthEnabled(is_enabled) => self.is_auth_enabled = is_enabled,
            Row::AuthRevision(revision) => self.auth_revision = revision,
            _ => {}
        }
    }
}

/// The first difference of each kind. `before` is etcd's first snapshot.
pub(super) fn compare(ringd: &Metadata, etcd: &Metadata, before: &Metadata) -> Vec<Difference> {
    let min_ttl = min_ttl(etcd, before);
    let compare_ttls =
        |ours: &i64, theirs: &i64| unequal("the TTL", ours, theirs).filter(|_| *ours.max(theirs) > min_ttl);
    // etcd counts from 1, whether or not it has stored that.
    let [our_revision, their_revision] = [ringd, etcd].map(|side| side.auth_revision.max(1));
    let [our_auth, their_auth] = [ringd, etcd].map(|side| if side.is_auth_enabled { "on" } else { "off" });
    let auth = Difference::of("auth", "authentication", our_auth, their_auth);
    let differences = [
        first("lease", &ringd.leases, &etcd.leases, compare_ttls),
        first("user", &ringd.users, &etcd.users, compare_users),
        first("role", &ringd.roles, &etcd.roles, compare_roles),
        first("alarm", &ringd.alarms, &etcd.alarms, |(), ()| None),
        auth.or(Difference::of(
            "auth",
            "the auth revision",
            our_revision,
            their_revision,
        )),
    ];
    differences.into_iter().flatten().collect()
}

/// The highest TTL that the member's election timeout can have caused, which the trial does not know. No lease that
/// etcd has granted during the trial can have a lower one.
fn min_ttl(etcd: &Metadata, before: &Metadata) -> i64 {
    let granted = etcd
        .leases
        .iter()
        .filter(|(id, ttl)| before.leases.get(*id) != Some(ttl));
    let lowest = granted.map(|(_, ttl)| *ttl).min().filter(|ttl| *ttl <= MIN_TTL_MAX_S);
    lowest.unwrap_or(0).max(LessorConfig::default().min_ttl_s)
}

fn first<T>(
    subject: &'static str,
    ringd: &BTreeMap<Vec<u8>, T>,
    etcd: &BTreeMap<Vec<u8>, T>,
    compare: impl Fn(&T, &T) -> Option<String>,
) -> Option<Difference> {
    ringd.keys().chain(etcd.keys()).find_map(|name| {
        let detail = match (ringd.get(name), etcd.get(name)) {
            (Some(ours), Some(theirs)) => compare(ours, theirs)?,
            (Some(_), None) => "only ringd has it".to_string(),
            (None, _) => "only etcd has it".to_string(),
        };
        Some(Difference {
            subject,
            name: Some(name.clone()),
            revision: None,
            detail,
        })
    })
}

fn compare_users(ringd: &User, etcd: &User) -> Option<String> {
    let has_no_password = |user: &User| user.options.as_ref().is_some_and(|options| options.no_password);
    if ringd.password != etcd.password || has_no_password(ringd) != has_no_password(etcd) {
        return Some("the passwords differ".to_string());
    }
    (ringd.roles != etcd.roles).then(|| "the roles differ".to_string())
}

/// etcd sorts permissions only by their keys, and not stably.
fn compare_roles(ringd: &Role, etcd: &Role) -> Option<String> {
    let [ours, theirs] = [ringd, etcd].map(|role| {
        let permissions = role.key_permission.iter();
        let mut sorted = Vec::from_iter(permissions.map(|each| (&each.key, &each.range_end, each.perm_type)));
        sorted.sort();
        sorted
    });
    (ours != theirs).then(|| "the permissions differ".to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_proto::leasepb::Lease;

    fn leases(ttls: &[i64]) -> Metadata {
        let mut metadata = Metadata::default();
        for (id, &ttl) in (1..).zip(ttls) {
            let remaining_ttl = 0;
            metadata.add(Row::Lease(Lease { id, ttl, remaining_ttl }));
        }
        metadata
    }

    #[test]
    fn ttls_may_differ_only_by_the_minimum_of_an_election_timeout() {
        let is_equal = |ringd, etcd| compare(&leases(ringd), &leases(etcd), &leases(&[3])).is_empty();
        assert!(is_equal(&[3, 5, 2, 60], &[3, 8, 8, 60]));
        assert!(is_equal(&[3, 2], &[3, 1]));
        assert!(!is_equal(&[3, 5, 5], &[3, 8, 9]));
        assert!(!is_equal(&[3, 9], &[3, 8]));
        assert!(!is_equal(&[3, 60], &[3, 600]));
        assert!(!is_equal(&[3], &[3, 8]));
    }

    #[test]
    fn other_password_is_reported_without_its_hash() {
        let [ringd, etcd] = ["hash 1", "hash 2"].map(|hash| {
            let mut metadata = Metadata::default();
            let (name, password) = ("ann".into(), hash.into());
            metadata.add(Row::User(User {
                name,
                password,
                ..User::default()
            }));
            metadata
        });
        let found = compare(&ringd, &etcd, &etcd);
        assert_eq!(found[0].to_string(), "user \"ann\": the passwords differ");
    }
}
