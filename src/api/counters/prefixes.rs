//! Request counters by key prefix, for `--metrics-prefixes`.
//!
//! The label values are shared by all serve cores, so their number is bounded for the member. They are never
//! released: a counter that vanished and returned would break Prometheus' rates.

use crate::limits::diagnostics::METRICS_PREFIXES_MAX;
use hashbrown::HashMap;
use ringd_keys::matched_prefix;
use ringd_metrics::Cell;
use std::sync::{Arc, OnceLock};

/// The values of the `method` label.
pub const PREFIX_METHODS: [&str; 5] = ["Range", "RangeStream", "Put", "DeleteRange", "Txn"];
/// The index of the counters for keys that match no prefix pattern or whose prefix has no label of its own.
const OTHER: usize = METRICS_PREFIXES_MAX;

/// One serve core's counters for one key prefix and method.
#[derive(Debug, Default)]
pub struct KeyPrefixCounters {
    /// Completed calls.
    pub calls: Cell,
    /// Request bytes of the calls for this key prefix.
    pub received_bytes: Cell,
    /// Response bytes of the calls for this key prefix.
    pub sent_bytes: Cell,
    /// The total latency of the calls for this key prefix, in microseconds.
    pub latency_us: Cell,
}

type MethodCounters = [KeyPrefixCounters; PREFIX_METHODS.len()];

/// The key prefixes that have a metric label, and every serve core's request counters for them.
#[derive(Debug)]
pub struct KeyPrefixMetrics {
    patterns: Vec<String>,
    labels: Box<[OnceLock<Box<[u8]>>]>,
    /// The request counters, indexed by serve core and then by key prefix.
    cores: Box<[Box<[MethodCounters]>]>,
}

impl KeyPrefixMetrics {
    /// Creates counters for the key prefixes that match `patterns`, in which `*` matches up to the next `/`.
    pub fn new(patterns: Vec<String>, cores: usize) -> KeyPrefixMetrics {
        let counters = |_| (0..=OTHER).map(|_| MethodCounters::default()).collect();
        let labels: Box<[OnceLock<Box<[u8]>>]> = (0..OTHER).map(|_| OnceLock::new()).collect();
        // Prefix patterns without a wildcard get their metric labels first, so wildcards cannot use them all up.
        let literals = patterns.iter().filter(|pattern| !pattern.contains('*'));
        for (label, literal) in labels.iter().zip(literals) {
            label.get_or_init(|| literal.as_bytes().into());
        }
        KeyPrefixMetrics {
            patterns,
            labels,
            cores: (0..cores).map(counters).collect(),
        }
    }

    /// Whether a pattern matches the whole of `prefix`, which may therefore be shown to anybody.
    pub fn lists(&self, prefix: &[u8]) -> bool {
        let mut patterns = self.patterns.iter();
        patterns.any(|pattern| matched_prefix(pattern.as_bytes(), prefix) == Some(prefix))
    }

    /// Each prefix (`None` for all other keys) and method that has had calls, with `counter` summed over the threads.
    pub fn sums(&self, counter: fn(&KeyPrefixCounters) -> &Cell) -> Vec<(Option<&[u8]>, &'static str, u64)> {
        let labels = self.labels.iter().map_while(OnceLock::get).map(|label| Some(&**label));
        let mut sums = Vec::new();
        for (slot, prefix) in labels.enumerate().chain([(OTHER, None)]) {
            for (method, name) in PREFIX_METHODS.iter().enumerate() {
                let cores = self.cores.iter().map(|core| &core[slot][method]);
                if cores.clone().any(|counters| counters.calls.get() > 0) {
                    sums.push((prefix, *name, cores.map(|counters| counter(counters).get()).sum()));
                }
            }
        }
        sums
    }
}

/// One serve core's handle to the shared per-prefix request counters, [`KeyPrefixMetrics`].
pub struct PerCoreKeyPrefixMetrics {
    shared: Arc<KeyPrefixMetrics>,
    core: usize,
    /// This thread's cache of the counter index of each key prefix that has a metric label. It is filled in the order
    /// in which the labels were created.
    slots: HashMap<Box<[u8]>, usize>,
    labels_seen: usize,
}

impl PerCoreKeyPrefixMetrics {
    /// Creates the handle through which serve core number `core` updates its per-prefix counters.
    pub fn new(shared: Arc<KeyPrefixMetrics>, core: usize) -> PerCoreKeyPrefixMetrics {
        PerCoreKeyPrefixMetrics {
            shared,
            core,
            slots: HashMap::new(),
            labels_seen: 0,
        }
    }

    /// The counters for `key` and the method at this position in [`PREFIX_METHODS`]. A new label is created only if
    /// `may_add_label`, so that rejected calls cannot use up the labels.
    pub fn counters(&mut self, key: &[u8], method: usize, may_add_label: bool) -> &KeyPrefixCounters {
        let mut patterns = self.shared.patterns.iter();
        let prefix = patterns.find_map(|pattern| matched_prefix(pattern.as_bytes(), key));
        let slot = prefix.and_then(|prefix| self.slot(prefix, may_add_label));
        &self.shared.cores[self.core][slot.unwrap_or(OTHER)][method]
    }

    fn slot(&mut self, prefix: &[u8], may_add_label: bool) -> Option<usize> {
        loop {
            if let Some(slot) = self.slots.get(prefix) {
                return Some(*slot);
            }
            let next = self.shared.labels.get(self.labels_seen)?;
            let label = match may_add_label {
                true => next.get_or_init(|| prefix.into()),
                false => next.get()?,
            };
            self.slots.insert(label.clone(), self.labels_seen);
            self.labels_seen += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cores_share_a_bounded_set_of_labels() {
        let shared = Arc::new(KeyPrefixMetrics::new(vec!["/fixed/".into(), "/*/".into()], 2));
        let mut cores = [0, 1].map(|core| PerCoreKeyPrefixMetrics::new(shared.clone(), core));
        cores[0].counters(b"/rejected/k", 0, false).calls.add(1);
        for number in 0..2000 {
            let key = format!("/{}/k", number / 2);
            cores[number % 2].counters(key.as_bytes(), 0, true).calls.add(1);
        }
        cores[1].counters(b"/fixed/k", 0, true).calls.add(2);
        let sums = shared.sums(|counters| &counters.calls);
        assert_eq!((sums.len(), sums[0].0), (OTHER + 1, Some(&b"/fixed/"[..])));
        assert!(sums[..OTHER].iter().all(|(.., calls)| *calls == 2));
        assert_eq!(sums[OTHER], (None, "Range", 2003 - 2 * OTHER as u64));
    }
}
