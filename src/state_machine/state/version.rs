//! The cluster version: the lowest minor version among the members, and the rules for changing it.
//!
//! The leader decides it from the versions that members report. It rises once all members support the new version, and
//! only falls during a downgrade, by one minor version.

use crate::state::members::{DowngradeInfo, parse_version};
use ringd_config::CLUSTER_VERSION;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

/// A `major.minor` version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MinorVersion {
    major: u32,
    minor: u32,
}

/// The cluster version until every member has reported its own.
const LOWEST: MinorVersion = MinorVersion { major: 3, minor: 0 };
/// The lowest storage version. Older cluster versions are reported as this one.
pub const MIN_STORAGE_VERSION: MinorVersion = MinorVersion { major: 3, minor: 5 };

impl MinorVersion {
    /// Parses `major.minor.patch`, with an optional suffix.
    pub fn parse(text: &str) -> Option<MinorVersion> {
        let [major, minor, _] = parse_version(text)?;
        Some(MinorVersion { major, minor })
    }

    /// Like `parse`, but also accepts `major.minor`.
    pub fn parse_short(text: &str) -> Option<MinorVersion> {
        MinorVersion::parse(text).or_else(|| MinorVersion::parse(&format!("{text}.0")))
    }

    /// This member's version.
    pub fn ours() -> MinorVersion {
        MinorVersion::parse(CLUSTER_VERSION).expect("CLUSTER_VERSION is a valid version")
    }

    /// Whether etcd of this version checks no permissions from when it applies an alarm until that is disarmed.
    pub fn ignores_permissions_under_alarm(self) -> bool {
        self == MinorVersion { major: 3, minor: 5 }
    }

    /// The previous minor version of the same major version, if any.
    pub fn previous(self) -> Option<MinorVersion> {
        let minor = self.minor.checked_sub(1)?;
        Some(MinorVersion { minor, ..self })
    }

    /// The next minor version.
    fn next(self) -> MinorVersion {
        let minor = self.minor + 1;
        MinorVersion { minor, ..self }
    }

    /// Formats as `major.minor`.
    pub fn short(self) -> String {
        format!("{}.{}", self.major, self.minor)
    }
}

impl fmt::Display for MinorVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}.0", self.major, self.minor)
    }
}

/// Keeps the cluster version from rising after an import from etcd: the member reports the cluster version at the
/// import as its own version to its peers.
#[derive(Debug)]
pub struct ClusterVersionCap {
    /// The cluster version at the import.
    pub version: MinorVersion,
    /// Whether the member has stopped reporting the cluster version of its import; stays set even after a downgrade.
    is_ended: AtomicBool,
}

impl ClusterVersionCap {
    /// Pins the version of a member imported at cluster version `version`; `None` if that is ringd's own version.
    pub fn new(version: MinorVersion) -> Option<ClusterVersionCap> {
        let is_ended = AtomicBool::new(false);
        (version < MinorVersion::ours()).then_some(ClusterVersionCap { version, is_ended })
    }

    /// The cluster version at the import, to report to peers as this member's; `None` once the cluster is above it.
    pub fn version_at(&self, cluster: Option<&str>) -> Option<MinorVersion> {
        if cluster.and_then(MinorVersion::parse) > Some(self.version) {
            self.is_ended.store(true, Ordering::Relaxed);
        }
        (!self.is_ended.load(Ordering::Relaxed)).then_some(self.version)
    }
}

/// A downgrade whose target is not one minor version below the cluster and its members.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot downgrade the cluster from {current} to {target}: the lowest member version is {lowest}")]
pub struct InvalidDowngrade {
    current: MinorVersion,
    target: String,
    lowest: MinorVersion,
}

/// Why this member may not join a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IncompatibleCluster {
    #[error("cluster version of remote member is not compatible: {version} is outside {min} to {max}")]
    OutOfRange {
        version: MinorVersion,
        min: MinorVersion,
        max: MinorVersion,
    },
    #[error("no member reported a cluster version")]
    NoVersion,
}

/// The new cluster version, or `None` if `current` stays. `members` has the version of each member, or `None` where it
/// is unknown.
pub fn decide(
    current: Option<MinorVersion>,
    members: &[Option<MinorVersion>],
    downgrade: Option<&DowngradeInfo>,
) -> Result<Option<MinorVersion>, InvalidDowngrade> {
    let known: Option<Vec<MinorVersion>> = members.iter().copied().collect();
    let lowest = known.and_then(|known| known.into_iter().min());
    let Some(current) = current else {
        return Ok(Some(lowest.unwrap_or(LOWEST)));
    };
    let Some(lowest) = lowest else {
        return Ok(None);
    };
    if let Some(downgrade) = downgrade.filter(|downgrade| downgrade.enabled) {
        let target = MinorVersion::parse(&downgrade.target_version);
        let Some(target) = target.filter(|target| {
            *target == current || (current.previous() == Some(*target) && lowest.previous() == Some(*target))
        }) else {
            return Err(InvalidDowngrade {
                current,
                target: downgrade.target_version.clone(),
                lowest,
            });
        };
        return Ok((target != current).then_some(target));
    }
    let rises = current.major == lowest.major && current < lowest;
    Ok(rises.then_some(lowest))
}

/// The storage version for a cluster version.
pub fn storage_version(cluster: Option<&str>) -> String {
    let cluster = cluster.and_then(MinorVersion::parse).unwrap_or(MIN_STORAGE_VERSION);
    cluster.max(MIN_STORAGE_VERSION).to_string()
}

/// An error message if the cluster version is newer than this member's version.
pub fn invalid_downgrade_error(cluster: &str) -> Option<String> {
    let cluster = MinorVersion::parse(cluster)?;
    (cluster > MinorVersion::ours()).then(|| {
        format!(
            "invalid downgrade; server version is lower than determined cluster version: cluster version {}, \
            server version {}",
            cluster.short(),
            MinorVersion::ours().short()
        )
    })
}

/// Checks that this member may join a cluster, given the cluster versions that its reachable members reported. At least
/// one must report a version, and all must be in the supported range. As in etcd, only members of the target version
/// may join during a downgrade.
pub fn check_join(reported: &[String], is_downgrading: bool) -> Result<(), IncompatibleCluster> {
    let ours = MinorVersion::ours();
    let (min, max) = if is_downgrading {
        (ours.next(), ours.next())
    } else {
        (LOWEST, ours)
    };
    let mut any = false;
    for text in reported {
        let Some(version) = MinorVersion::parse(text) else {
            continue;
        };
        if version < min || version > max {
            return Err(IncompatibleCluster::OutOfRange { version, min, max });
        }
        any = true;
    }
    if any {
        Ok(())
    } else {
        Err(IncompatibleCluster::NoVersion)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minor(text: &str) -> MinorVersion {
        MinorVersion::parse_short(text).unwrap()
    }

    fn downgrade(target: &str) -> DowngradeInfo {
        DowngradeInfo {
            target_version: target.into(),
            enabled: true,
        }
    }

    #[test]
    fn cluster_version_is_the_lowest_member_version() {
        let decide = |current: Option<&str>, members: &[Option<&str>]| {
            let members: Vec<_> = members
                .iter()
                .map(|member| member.and_then(MinorVersion::parse))
                .collect();
            let decided = decide(current.map(minor), &members, None).unwrap();
            decided.map(|version| version.to_string())
        };
        let all = [Some("3.7.5"), Some("3.6.14"), Some("3.7.5")];
        assert_eq!(decide(None, &all), Some("3.6.0".into()));
        assert_eq!(decide(None, &[Some("3.7.5"), None]), Some("3.0.0".into()));
        assert_eq!(decide(Some("3.0"), &all), Some("3.6.0".into()));
        assert_eq!(
            decide(Some("3.6"), &[Some("3.7.5"), Some("3.7.0")]),
            Some("3.7.0".into())
        );
        // The version stays while any member's version is unknown, and never falls without a downgrade.
        assert_eq!(decide(Some("3.6"), &[Some("3.7.5"), None]), None);
        assert_eq!(decide(Some("3.7"), &all), None);
        assert_eq!(decide(Some("3.6"), &all), None);
        assert_eq!(decide(Some("3.6"), &[Some("4.0.0")]), None);
    }

    #[test]
    fn downgrade_lowers_the_version_by_one_minor() {
        let new = [Some(minor("3.7"))];
        let target = downgrade("3.6.0");
        assert_eq!(decide(Some(minor("3.7")), &new, Some(&target)), Ok(Some(minor("3.6"))));
        assert_eq!(decide(Some(minor("3.6")), &new, Some(&target)), Ok(None));
        assert!(decide(Some(minor("3.7")), &new, Some(&downgrade("3.5.0"))).is_err());
        assert!(decide(Some(minor("3.7")), &new, Some(&downgrade("x"))).is_err());
        let over = DowngradeInfo::default();
        assert_eq!(decide(Some(minor("3.6")), &new, Some(&over)), Ok(Some(minor("3.7"))));
    }

    #[test]
    fn join_requires_a_compatible_cluster_version() {
        let reported = |texts: &[&str]| texts.iter().map(|text| text.to_string()).collect::<Vec<_>>();
        assert_eq!(check_join(&reported(&["3.6.0", "not_decided"]), false), Ok(()));
        assert_eq!(check_join(&reported(&["3.7.0"]), false), Ok(()));
        for texts in [&["3.8.0"][..], &["3.6.0", "3.8.0"], &["2.3.0"], &["not_decided"], &[]] {
            assert!(check_join(&reported(texts), false).is_err(), "{texts:?}");
        }
        assert!(check_join(&reported(&["3.7.0"]), true).is_err());
        assert!(check_join(&reported(&["3.8.0"]), true).is_ok());
        assert!(
            invalid_downgrade_error("3.8.0")
                .unwrap()
                .contains("server version is lower than determined cluster version")
        );
        assert_eq!(invalid_downgrade_error("3.7.0"), None);
    }

    #[test]
    fn storage_version_follows_cluster_version() {
        assert_eq!(storage_version(None), "3.5.0");
        assert_eq!(storage_version(Some("3.0.0")), "3.5.0");
        assert_eq!(storage_version(Some("3.6.0")), "3.6.0");
    }
}
