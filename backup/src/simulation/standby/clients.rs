//! The clients and their checks. They reach every site, and use whichever one accepts their writes.

use super::site::Site;
use crate::simulation::checks::{Check, Violation, ensure};
use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use ringd_proto::etcdserverpb::LeaseGrantRequest;
use ringd_state_machine::auth::AuthResponse;
use ringd_state_machine::state::outcome::ApplyResponse;
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::Instant;

/// The prefix of the keys that are checked.
pub(super) const PREFIX: &str = "a/";
/// Each write raises this key's version by one.
const COUNTER: &str = "a/counter";
const LOCK: &str = "a/lock";
const LOCK_TTL: Duration = Duration::from_secs(10);
const USER: &str = "app";

struct LockHolder {
    lease: i64,
    /// The holder stays connected to this site for as long as that renews its lease.
    site: usize,
    held_until: Instant,
}

#[derive(Default)]
pub(crate) struct Clients {
    /// When each write of the counter was acknowledged.
    pub writes: Vec<Instant>,
    /// The site that accepted the write of the last round, if one did.
    pub open_site: Option<usize>,
    pub uses_lock: bool,
    holder: Option<LockHolder>,
    /// The revision that the watcher has reached, and the last version of the counter that it has seen.
    pub watched_revision: i64,
    watched_version: i64,
    password: Bytes,
    token: String,
    /// Tokens that the sites issued before the last change of the password.
    revoked_tokens: Vec<String>,
    pub violations: Vec<Violation>,
}

fn put(site: &mut Site, key: &'static str, lease: i64) -> bool {
    let result = site.apply(|entry| {
        let put = entry.put.get_or_insert_default();
        put.key = key.into();
        put.lease = lease;
    });
    result.is_ok()
}

/// Deletes a key that does not exist, which adds no revision that a switchover would have to copy.
fn accepts_writes(site: &mut Site) -> bool {
    let result = site.apply(|entry| entry.delete_range.get_or_insert_default().key = "a/absent".into());
    result.is_ok()
}

pub(super) fn counter(site: &Site) -> usize {
    site.get(COUNTER.as_bytes(), i64::MAX)
        .map_or(0, |pair| pair.version as usize)
}

fn stored_password(site: &Site) -> Option<Bytes> {
    let mut users = site.state.accounts().export().users.into_iter();
    users.find(|user| user.name == USER).map(|user| user.password)
}

fn accepts_token(site: &Site, token: &str) -> bool {
    let permissions = site.state.accounts().permissions();
    permissions.is_none_or(|permissions| permissions.token(token.as_bytes(), site.now()).is_some())
}

impl Clients {
    /// Enables authentication at the first source.
    pub(super) fn new(source: &mut Site) -> Clients {
        for name in ["root", USER] {
            source
                .apply(|entry| entry.auth_user_add.get_or_insert_default().name = name.into())
                .unwrap();
        }
        let granted = source.apply(|entry| {
            let grant = entry.auth_user_grant_role.get_or_insert_default();
            grant.user = "root".into();
            grant.role = "root".into();
        });
        granted.unwrap();
        source
            .apply(|entry| entry.auth_enable = Some(Default::default()))
            .unwrap();
        assert!(put(source, "a/first", 0));
        Clients::default()
    }

    /// Records the first failure of each check.
    pub(super) fn check(&mut self, is_met: bool, check: Check, detail: &str) {
        if self.violations.iter().all(|violation| violation.check != check) {
            let detail = || format!("after {} writes: {detail}", self.writes.len());
            self.violations.extend(ensure(is_met, check, detail).err());
        }
    }

    /// Lets each client act once.
    pub(super) fn run_round(&mut self, sites: &[RefCell<Site>], random: &mut StdRng) {
        self.renew_lock(sites);
        self.open_site = None;
        for (index, site) in sites.iter().enumerate().filter(|(_, site)| !site.borrow().is_stopped) {
            let site = &mut *site.borrow_mut();
            site.expire_leases();
            if random.random_ratio(1, 4) {
                put(site, "outside", 0);
            }
            if !put(site, COUNTER, 0) {
                continue;
            }
            let other = self.open_site.replace(index);
            self.check(other.is_none(), Check::OneWriter, "two sites accept a write");
            self.writes.push(Instant::now());
            self.check(counter(site) == self.writes.len(), Check::Writes, "the counter differs");
            self.use_tokens(site);
            self.acquire_lock(site, index);
            if random.random_ratio(1, 4) {
                self.resume_watch(site);
            }
        }
    }

    fn renew_lock(&mut self, sites: &[RefCell<Site>]) {
        let Some(holder) = &mut self.holder else { return };
        let mut order = [holder.site].into_iter().chain(0..sites.len());
        if let Some(site) = order.find(|site| sites[*site].borrow_mut().renew(holder.lease)) {
            holder.site = site;
            holder.held_until = Instant::now() + LOCK_TTL;
        }
    }

    /// Another client takes the lock as soon as its key is gone.
    fn acquire_lock(&mut self, site: &mut Site, index: usize) {
        if !self.uses_lock || site.get(LOCK.as_bytes(), i64::MAX).is_some() {
            return;
        }
        let (id, ttl) = (self.writes.len() as i64, LOCK_TTL.as_secs() as i64);
        site.apply(|entry| entry.lease_grant = Some(LeaseGrantRequest { id, ttl }))
            .unwrap();
        assert!(put(site, LOCK, id));
        let previous = self.holder.replace(LockHolder {
            lease: id,
            site: index,
            held_until: Instant::now() + LOCK_TTL,
        });
        let is_free = previous.is_none_or(|holder| holder.held_until <= Instant::now());
        self.check(is_free, Check::Lock, "two clients hold the lock");
    }

    pub(super) fn release_lock(&mut self, sites: &[RefCell<Site>]) {
        if let Some(holder) = self.holder.take() {
            sites[holder.site].borrow_mut().revoke(holder.lease);
        }
    }

    fn resume_watch(&mut self, site: &Site) {
        let events = site.events(self.watched_revision + 1).unwrap_or_default();
        let pairs = events
            .into_iter()
            .filter_map(|event| event.kv)
            .filter(|pair| pair.key == COUNTER);
        let written = self.writes.len() as i64;
        let is_complete = pairs.map(|pair| pair.version).eq(self.watched_version + 1..=written);
        self.check(is_complete, Check::Watch, "the watch is compacted, or has other events");
        self.watched_revision = site.revision();
        self.watched_version = written;
    }

    fn log_in(&self, site: &mut Site) -> Option<String> {
        stored_password(site).filter(|stored| *stored == self.password)?;
        let response = site.apply(|entry| {
            let login = entry.authenticate.get_or_insert_default();
            login.name = USER.into();
            login.simple_token = format!("{:x}-{}", self.password, self.writes.len());
        });
        match response {
            Ok(ApplyResponse::Access(AuthResponse::Token(token))) => Some(token),
            _ => None,
        }
    }

    fn use_tokens(&mut self, site: &mut Site) {
        if !accepts_token(site, &self.token) {
            self.token = self.log_in(site).unwrap_or_default();
        }
        let is_revoked = !self.revoked_tokens.iter().any(|token| accepts_token(site, token));
        self.check(is_revoked, Check::Token, "a token has outlived its password");
        self.check(
            accepts_token(site, &self.token),
            Check::Token,
            "the password is refused",
        );
    }

    /// Changes the password at the site that takes all writes. A source of prefixes keeps users of its own after its
    /// fence, and so does etcd.
    pub(super) fn change_password(&mut self, sites: &[RefCell<Site>]) {
        let Some(open) = sites.iter().find(|site| accepts_writes(&mut site.borrow_mut())) else {
            return;
        };
        self.revoked_tokens = Vec::from_iter(sites.iter().filter_map(|site| self.log_in(&mut site.borrow_mut())));
        let site = &mut *open.borrow_mut();
        let base64 = format!("{:08}", site.state.accounts().revision());
        let changed = site.apply(|entry| {
            let change = entry.auth_user_change_password.get_or_insert_default();
            change.name = USER.into();
            change.hashed_password = base64;
        });
        changed.unwrap();
        self.password = stored_password(site).unwrap();
    }
}
