//! Key families, such as the pods of one ReplicaSet: their values are nearly equal, so one of them is the dictionary.
//!
//! A family's compression dictionary costs memory. So a recent value is kept as a candidate, and is adopted once it
//! would have saved about its own stored size, compared with the dictionary of its key class (resource type).

use super::class::class_of;
use super::lz4::{Compressor, Lz4DictionarySource};
use crate::limits::pages::{DICTIONARY_NAME_BYTES_MAX, FAMILY_BACKOFF_MAX, FAMILY_CANDIDATES_MAX};
use bytes::Bytes;
use indexmap::IndexMap;
use std::sync::Arc;

/// Bytes of the newest candidates that outlast a commit. Under light load, siblings rarely share a checkpoint.
const KEPT_CANDIDATE_BYTES: usize = 1 << 20;

/// The key up to its last `-` or `/`, which Kubernetes' `generateName` makes common to siblings. `None` if that is only
/// the key's class.
pub(super) fn family_of(key: &[u8]) -> Option<&[u8]> {
    let key = &key[..key.len().min(DICTIONARY_NAME_BYTES_MAX)];
    let family = &key[..=memchr::memrchr2(b'-', b'/', key)?];
    (class_of(family) != family).then_some(family)
}

/// Whether a value that its family's dictionary compresses to `block_bytes` is stored that way.
pub(super) fn fits_family(block_bytes: usize, value_bytes: usize) -> bool {
    3 * block_bytes <= value_bytes
}

struct CandidateDictionary {
    /// Shares the memory of its record, since most candidates are never tried. A commit drops or copies it.
    value: Bytes,
    is_copied: bool,
    /// Bytes that this candidate would have saved so far as the compression dictionary of its sibling keys.
    saved: usize,
    /// How many values to skip after this candidate dictionary failed a trial, and how many of them are left.
    backoff: u32,
    skips: u32,
}

/// Candidate dictionaries for the groups of sibling keys (families) that have no dictionary, oldest first.
#[derive(Default)]
pub(crate) struct CandidateDictionaries(IndexMap<Box<[u8]>, CandidateDictionary>);

impl CandidateDictionaries {
    /// Keeps only the newest candidates, and lets go of their records' memory.
    pub(super) fn committed(&mut self) {
        let mut bytes = 0;
        let last_dropped = self.0.values().rposition(|candidate| {
            bytes += candidate.value.len();
            bytes > KEPT_CANDIDATE_BYTES
        });
        self.0.drain(..last_dropped.map_or(0, |last| last + 1));
        for candidate in self.0.values_mut().filter(|candidate| !candidate.is_copied) {
            candidate.value = Bytes::copy_from_slice(&candidate.value);
            candidate.is_copied = true;
        }
    }

    /// Tries the key family's candidate dictionary on `value`, which compresses to `block_bytes` without it. Returns
    /// the candidate once it would have saved enough bytes to be adopted.
    pub(super) fn observe(
        &mut self,
        family: &[u8],
        value: &Bytes,
        block_bytes: usize,
        compressor: &mut Compressor,
    ) -> Option<Arc<[u8]>> {
        let Some(candidate) = self.0.get_mut(family) else {
            if self.0.len() >= FAMILY_CANDIDATES_MAX {
                self.0.drain(..FAMILY_CANDIDATES_MAX / 4);
            }
            self.0.insert(family.into(), CandidateDictionary::new(value, 0));
            return None;
        };
        if candidate.skips > 0 {
            candidate.skips -= 1;
            return None;
        }
        let trial_bytes = compressor.measure(value, Lz4DictionarySource::Content(&candidate.value));
        if 2 * trial_bytes > block_bytes {
            *candidate = CandidateDictionary::new(value, (2 * candidate.backoff + 1).min(FAMILY_BACKOFF_MAX));
            return None;
        }
        candidate.saved += block_bytes - trial_bytes;
        if candidate.saved < candidate.value.len() / 3 {
            return None;
        }
        self.0.shift_remove(family).map(|candidate| candidate.value[..].into())
    }
}

impl CandidateDictionary {
    fn new(value: &Bytes, backoff: u32) -> CandidateDictionary {
        CandidateDictionary {
            value: value.clone(),
            is_copied: false,
            saved: 0,
            backoff,
            skips: backoff / 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_family_is_the_key_without_its_last_part() {
        let family = |key: &'static str| family_of(key.as_bytes()).map(|name| str::from_utf8(name).unwrap());
        assert_eq!(
            family("/registry/pods/shop/web-5d5-x7k"),
            Some("/registry/pods/shop/web-5d5-")
        );
        assert_eq!(
            family("/registry/configmaps/my-shop/web"),
            Some("/registry/configmaps/my-shop/")
        );
        assert_eq!(family("/registry/minions/worker-7"), Some("/registry/minions/worker-"));
        assert_eq!(family("/registry/minions/alpha"), None);
        assert_eq!(family("alpha"), None);
    }
}
