//! Assigns requests to flows, and applies the operator's weights and rate limits.

use ringd_config::flow::{FlowConfig, FlowSelector, Rate};
use ringd_keys::PREFIX_BYTES_MAX;
use ringd_keys::matched_prefix;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A rate limit allows a burst of its rate times this.
const RATE_LIMIT_BURST: Duration = Duration::from_secs(1);

/// The requests of one user for one resource prefix. Flows share a member in proportion to their weights.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Flow {
    pub id: u64,
    pub weight: u32,
}

impl Flow {
    /// A separate flow for each `kind` of this flow's calls. It tells apart calls that name no key.
    pub fn of_kind(self, kind: u64) -> Flow {
        let id = rustc_hash::FxBuildHasher.hash_one((self.id, kind));
        Flow { id, ..self }
    }

    /// The flow of this flow's costly writes, so that backpressure on those spares the cheap ones.
    pub fn of_costly_writes(self) -> Flow {
        self.of_kind(u64::MAX)
    }
}

/// The flow of work that no single client has caused.
impl Default for Flow {
    fn default() -> Flow {
        Flow { id: 0, weight: 1 }
    }
}

/// Whether a request counts against the rate limit of a prefix.
type PrefixTest<'a> = &'a dyn Fn(&[u8]) -> bool;

/// The weights and rate limits of a member, shared by its serve cores.
#[derive(Debug, Default)]
pub struct FlowPolicy {
    config: FlowConfig,
    /// For each rate limit, the time in nanoseconds up to which its rate has been used (a generic cell rate algorithm).
    /// Requests with a key and those without have separate times, so that a user at the limit can still revoke a lease.
    used_until: Vec<[AtomicU64; 2]>,
}

impl FlowPolicy {
    pub fn new(config: FlowConfig) -> FlowPolicy {
        let used_until = config.rate_limits.iter().map(|_| Default::default()).collect();
        FlowPolicy { config, used_until }
    }

    /// The flow of a request. The longest weighted prefix that matches `key` replaces its resource prefix.
    pub fn classify(&self, user: &str, key: &[u8]) -> Flow {
        let mut user_weight = 1;
        let mut weighted = None::<(&[u8], u32)>;
        for (selector, weight) in &self.config.weights {
            match selector {
                FlowSelector::User(name) if name == user => user_weight = *weight,
                FlowSelector::User(_) => {}
                FlowSelector::Prefix(pattern) => {
                    let matched = matched_prefix(pattern.as_bytes(), key).map(|prefix| (prefix, *weight));
                    weighted = weighted.max(matched);
                }
            }
        }
        let (prefix, weight) = weighted.unwrap_or_else(|| (resource_prefix(key), 1));
        Flow {
            id: rustc_hash::FxBuildHasher.hash_one((user, prefix)),
            weight: user_weight * weight,
        }
    }

    pub fn has_rate_limits(&self) -> bool {
        !self.used_until.is_empty()
    }

    /// Counts a request of `bytes` against every rate limit that matches it. Returns false, and counts nothing, if one
    /// of them is used up.
    pub fn admit(&self, user: &str, counts_for: PrefixTest<'_>, bytes: usize, now: Duration) -> bool {
        self.admit_matching(user, Some(counts_for), bytes, now)
    }

    /// Like [`Self::admit`], for a proposal that names no key. Only its user's limit applies.
    pub fn admit_keyless(&self, user: &str, bytes: usize, now: Duration) -> bool {
        self.admit_matching(user, None, bytes, now)
    }

    fn admit_matching(&self, user: &str, counts_for: Option<PrefixTest<'_>>, bytes: usize, now: Duration) -> bool {
        let used_until = self
            .used_until
            .iter()
            .map(|both| &both[usize::from(counts_for.is_none())]);
        let limits = self.config.rate_limits.iter().zip(used_until);
        let matching = limits.filter(|((selector, _), _)| match selector {
            FlowSelector::User(name) => name == user,
            FlowSelector::Prefix(prefix) => counts_for.is_some_and(|counts_for| counts_for(prefix.as_bytes())),
        });
        let now_ns = now.as_nanos() as u64;
        let limit_ns = (now + RATE_LIMIT_BURST).as_nanos() as u64;
        if (matching.clone()).any(|(_, until)| until.load(Ordering::Relaxed) >= limit_ns) {
            return false;
        }
        for ((_, rate), until) in matching {
            let cost_ns = match *rate {
                Rate::Calls(calls) => 1_000_000_000 / calls,
                Rate::Bytes(rate) => bytes as u64 * 1_000_000_000 / rate,
            };
            until.fetch_max(now_ns, Ordering::Relaxed);
            until.fetch_add(cost_ns, Ordering::Relaxed);
        }
        true
    }
}

/// The first two path segments of `key`, such as `/registry/pods/`. A segment that only groups resources does not count
/// after the first: `registry`, or a domain name as in `/registry/example.com/widgets/`.
pub(super) fn resource_prefix(key: &[u8]) -> &[u8] {
    let mut end = 0;
    for slash in memchr::memchr_iter(b'/', &key[..key.len().min(PREFIX_BYTES_MAX)]).filter(|at| *at > 0) {
        let segment = &key[end..slash];
        let is_last = end > 0 && segment != b"registry" && !segment.contains(&b'.');
        end = slash + 1;
        if is_last {
            break;
        }
    }
    &key[..end]
}
