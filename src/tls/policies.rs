//! Certificate policies (RFC 5280, section 6.1), for a verifier that accepts any policy.
//!
//! The only question is then whether some policy is valid at the end of the chain, so the deepest level of the policy
//! tree is all that is kept.

use std::collections::{BTreeMap, BTreeSet};

const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

/// The policy extensions of one certificate.
#[derive(Clone, Debug, Default)]
pub(crate) struct CertificatePolicies {
    pub asserted: BTreeSet<Vec<u8>>,
    /// Policy mappings: pairs of the issuer's policy and the subject's.
    pub mappings: Vec<(Vec<u8>, Vec<u8>)>,
    /// The number of further certificates in the chain after which an explicit policy is required. The next two fields
    /// count likewise.
    pub require_explicit: Option<usize>,
    pub inhibit_mapping: Option<usize>,
    pub inhibit_any: Option<usize>,
}

/// Each valid policy, with the policies that it maps to in the next certificate.
type PolicyTreeLevel<'a> = BTreeMap<&'a [u8], BTreeSet<&'a [u8]>>;

/// Checks a chain that begins below the root and ends with the leaf: the policies of each certificate, and whether it
/// is self-issued.
pub(super) fn are_valid(chain: &[(&CertificatePolicies, bool)]) -> bool {
    let mut explicit = usize::MAX;
    let mut mapping = usize::MAX;
    let mut any = usize::MAX;
    let mut level = Some(PolicyTreeLevel::from([(ANY, BTreeSet::from([ANY]))]));
    for (number, (policies, is_self_issued)) in chain.iter().enumerate() {
        let is_leaf = number + 1 == chain.len();
        let allows_any = any > 0 || (*is_self_issued && !is_leaf);
        level = level.filter(|_| !policies.asserted.is_empty());
        level = level.map(|above| policies.level_below(&above, allows_any));
        if is_leaf {
            explicit = if policies.require_explicit == Some(0) {
                0
            } else {
                explicit.saturating_sub(1)
            };
            break;
        }
        if level.as_mut().is_some_and(|level| !policies.map(level, mapping > 0)) {
            return false;
        }
        let next = |left: usize, limit: Option<usize>| {
            let left = left.saturating_sub(usize::from(!is_self_issued));
            left.min(limit.unwrap_or(left))
        };
        explicit = next(explicit, policies.require_explicit);
        mapping = next(mapping, policies.inhibit_mapping);
        any = next(any, policies.inhibit_any);
    }
    explicit > 0 || level.is_some_and(|level| !level.is_empty())
}

impl CertificatePolicies {
    fn level_below<'a>(&'a self, above: &PolicyTreeLevel<'a>, allows_any: bool) -> PolicyTreeLevel<'a> {
        let expected: BTreeSet<&[u8]> = above.values().flatten().copied().collect();
        let asserted = self.asserted.iter().map(Vec::as_slice);
        let named = asserted.filter(|policy| *policy != ANY && (expected.contains(policy) || expected.contains(ANY)));
        let inherits = allows_any && self.asserted.contains(ANY);
        let valid = named.chain(expected.iter().copied().filter(|_| inherits));
        valid.map(|policy| (policy, BTreeSet::from([policy]))).collect()
    }

    /// Applies the certificate's policy mappings. Returns `false` if one is invalid.
    fn map<'a>(&'a self, level: &mut PolicyTreeLevel<'a>, is_allowed: bool) -> bool {
        let mut mapped = PolicyTreeLevel::new();
        for (issuer, subject) in &self.mappings {
            if !is_allowed {
                level.remove(&issuer[..]);
            } else if issuer == ANY || subject == ANY {
                return false;
            } else if level.contains_key(&issuer[..]) || level.contains_key(ANY) {
                mapped.entry(issuer).or_default().insert(subject);
            }
        }
        level.append(&mut mapped);
        true
    }
}
