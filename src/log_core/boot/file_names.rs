//! Tells a member's files in `member/snap` from those that an operator keeps there, such as `db.bak`.
//!
//! Conversions move only a member's files, and nothing deletes any other. So a new file of a member must be listed
//! here, or it would outlast an export and apply again after the next import.

use super::database::{OLD_PAGE_FILE, PAGE_FILE};
use super::directory::{CORRUPT_FILE, EMPTY_PAGE_FILE, INSTALLING_FILE, PARTIAL_FILE, RECEIVED_FILE, SNAPSHOT_FILE};
use crate::lineage::{LINEAGE_FILE, TEMPORARY_LINEAGE_FILE};
use crate::repair::lost_term;
use ringd_storage::wal::{DURABLE_END_FILE, NewestSegmentFile};

/// The guard file's name while it is being written.
pub const GUARD_TEMPORARY: &str = "db.guard";
/// The record of the etcd version whose data was imported.
pub const IMPORTED_FILE: &str = "imported.json";
/// Exists while the members' data is known to differ. It is empty unless this member is outvoted.
pub const DIFFERENCE_FILE: &str = "data-differs";
/// Begins the record of a repair, `repair-NUMBER-UNIXTIME`.
pub const REPAIR_PREFIX: &str = "repair-";

/// `v2-keys.json` and `db.ringd.replaced` are absent, because ringd writes them for the operator.
const FIXED_NAMES: &[&str] = &[
    PAGE_FILE,
    OLD_PAGE_FILE,
    GUARD_TEMPORARY,
    INSTALLING_FILE,
    RECEIVED_FILE,
    SNAPSHOT_FILE,
    PARTIAL_FILE,
    EMPTY_PAGE_FILE,
    CORRUPT_FILE,
    LINEAGE_FILE,
    TEMPORARY_LINEAGE_FILE,
    DURABLE_END_FILE,
    IMPORTED_FILE,
    DIFFERENCE_FILE,
    // A directory of 0.5.0 can have this marker.
    "former-index-limit",
];

/// Whether ringd or etcd gives this name to a file in `member/snap`.
pub fn is_snap_file(name: &str) -> bool {
    let names = [name.to_string()];
    FIXED_NAMES.contains(&name)
        || NewestSegmentFile::is_among(&names)
        || lost_term::among(&names).is_some()
        || parse_repair(name).is_some()
        || is_snapshot_of_etcd(name)
}

/// The number and the Unix time in the name of a repair's record.
pub fn parse_repair(name: &str) -> Option<(u64, u64)> {
    let (number, time) = name.strip_prefix(REPAIR_PREFIX)?.split_once('-')?;
    Some((number.parse().ok()?, time.parse().ok()?))
}

/// `TERM-INDEX.snap`, or the database `INDEX.snap.db` that etcd has received from a leader.
fn is_snapshot_of_etcd(name: &str) -> bool {
    let is_number = |digits: &str| digits.len() == 16 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let position = name.strip_suffix(".snap").and_then(|stem| stem.split_once('-'));
    position.is_some_and(|(term, index)| is_number(term) && is_number(index))
        || name.strip_suffix(".snap.db").is_some_and(is_number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_storage::wal::is_wal_file;

    #[test]
    fn copies_of_a_members_files_are_not_its_own() {
        type IsOwn = fn(&str) -> bool;
        let files: [(IsOwn, &str); _] = [
            (is_snap_file, "db"),
            (is_snap_file, "db.ringd.corrupt"),
            (is_snap_file, "0000000000000002-000000000000000c.snap"),
            (is_snap_file, "000000000000000c.snap.db"),
            (is_snap_file, "last-wal-0000000000000001-000000000000000c-0000abcd"),
            (is_snap_file, "lost-term-0000000000000002"),
            (is_snap_file, "repair-1-1767225600"),
            (is_wal_file, "0000000000000001-000000000000000c.wal"),
            (is_wal_file, "0000000000000001-000000000000000c.wal.corrupt"),
            (is_wal_file, "1.tmp"),
        ];
        for (is_own, name) in files {
            assert!(is_own(name), "{name}");
            for copy in [format!("{name}.bak"), format!("old-{name}"), format!("{name}.tmp")] {
                assert!(!is_own(&copy), "{copy}");
            }
        }
        for name in [
            "db.corrupt",
            "backup.snap",
            "backup.snap.db",
            "backup.wal",
            "repair-notes",
        ] {
            assert!(!is_snap_file(name) && !is_wal_file(name), "{name}");
        }
    }
}
