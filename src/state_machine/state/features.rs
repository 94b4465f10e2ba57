//! Cluster features: behaviour that etcd or an older ringd would not understand.

use ringd_config::value_deltas::ValueDeltas;
use serde::{Deserialize, Serialize};

/// A cluster feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterFeature {
    /// Writes survive a change of leader, and a leader whose process is gone is replaced at once.
    Failover,
    /// Quotas by prefix. Apply does not depend on this being on: a single member has no features, and an added one
    /// turns them off. Apply uses each member's [`RecordedSupport`](super::members::RecordedSupport).
    Quotas,
    /// Updates are proposed as delta entries. Apply expands one whether or not this is on.
    Deltas,
    /// Standby clusters and fences. Like the quotas, they do not depend on this being on.
    Standby,
    /// A standby cluster copies the fences of its source. A member without this can enforce them, but not apply the
    /// entry that copies them.
    CopiedFences,
    /// The leader checks conditional proposals. Only its own support matters, since apply knows nothing of them.
    Conditions,
    /// A standby cluster gives each key its whole allowance over a quota when it opens.
    AllowanceReset,
    /// Members compare their lineages. A cluster that has run without one gets it once this is on.
    Lineage,
}

/// A cluster feature that stored state depends on, so that a member without it is kept out while it is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredFeature {
    Quotas,
    Standby,
}

impl StoredFeature {
    pub const ALL: [StoredFeature; 2] = [StoredFeature::Quotas, StoredFeature::Standby];
}

impl From<StoredFeature> for ClusterFeature {
    fn from(feature: StoredFeature) -> ClusterFeature {
        match feature {
            StoredFeature::Quotas => ClusterFeature::Quotas,
            StoredFeature::Standby => ClusterFeature::Standby,
        }
    }
}

impl ClusterFeature {
    /// The features of this release.
    pub const ALL: [ClusterFeature; 8] = [
        Self::Failover,
        Self::Quotas,
        Self::Deltas,
        Self::Standby,
        Self::CopiedFences,
        Self::Conditions,
        Self::AllowanceReset,
        Self::Lineage,
    ];

    /// The feature's name in the peer protocol, the log, the page file and metrics.
    pub fn name(self) -> &'static str {
        match self {
            ClusterFeature::Failover => "failover",
            ClusterFeature::Quotas => "quotas",
            ClusterFeature::Deltas => "deltas",
            ClusterFeature::Standby => "standby-cluster",
            ClusterFeature::CopiedFences => "copied-fences",
            ClusterFeature::Conditions => "conditions",
            ClusterFeature::AllowanceReset => "allowance-reset",
            ClusterFeature::Lineage => "lineage",
        }
    }
}

/// A set of cluster features. Its JSON form is a list of names, of which unknown ones are ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<String>", into = "Vec<String>")]
pub struct FeatureSet(u32);

impl FeatureSet {
    pub const NONE: FeatureSet = FeatureSet(0);
    /// The features of this release.
    pub const ALL: FeatureSet = FeatureSet((1 << ClusterFeature::ALL.len()) - 1);

    /// The features that a member with this `--value-deltas` advertises.
    pub fn supported(deltas: ValueDeltas) -> FeatureSet {
        let declined = u32::from(deltas == ValueDeltas::Never) << ClusterFeature::Deltas as u32;
        FeatureSet(FeatureSet::ALL.0 & !declined)
    }

    /// The known features among `names`.
    pub fn from_names<'a>(names: impl Iterator<Item = &'a str>) -> FeatureSet {
        let known = names.filter_map(|name| ClusterFeature::ALL.into_iter().find(|known| known.name() == name));
        FeatureSet(known.fold(0, |bits, feature| bits | 1 << feature as u32))
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let features = ClusterFeature::ALL.into_iter();
        features
            .filter(move |feature| self.contains(*feature))
            .map(ClusterFeature::name)
    }

    pub fn contains(self, feature: ClusterFeature) -> bool {
        self.0 >> feature as u32 & 1 == 1
    }

    pub fn is_empty(&self) -> bool {
        *self == FeatureSet::NONE
    }

    pub fn intersection(self, other: FeatureSet) -> FeatureSet {
        FeatureSet(self.0 & other.0)
    }
}

impl From<Vec<String>> for FeatureSet {
    fn from(names: Vec<String>) -> FeatureSet {
        FeatureSet::from_names(names.iter().map(String::as_str))
    }
}

impl From<FeatureSet> for Vec<String> {
    fn from(features: FeatureSet) -> Vec<String> {
        features.names().map(String::from).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_lists_names_and_ignores_those_of_later_releases() {
        assert_eq!(
            serde_json::to_string(&FeatureSet::ALL).unwrap(),
            concat!(
                r#"["failover","quotas","deltas","standby-cluster","#,
                r#""copied-fences","conditions","allowance-reset","lineage"]"#
            )
        );
        let read = |json| serde_json::from_str::<FeatureSet>(json).unwrap();
        assert_eq!(
            read(concat!(
                r#"["quotas","later","deltas","copied-fences","conditions","#,
                r#""allowance-reset","lineage","standby-cluster","failover"]"#
            )),
            FeatureSet::ALL
        );
        assert_eq!(read(r#"["later"]"#), FeatureSet::NONE);
    }
}
