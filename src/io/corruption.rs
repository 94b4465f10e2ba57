//! What to do about damaged data, for the errors of every module that finds some.

/// The way out, which differs: a member of a cluster that comes back with older data has forgotten what it acknowledged
/// and voted for, and entries that it was counted for can be lost with it.
pub const REMEDY: &str = "a single member is restored from a backup; one of a cluster must not be: remove it (`etcdctl \
                          member remove`), add it again (`etcdctl member add`) and start it with an empty directory";

/// As [`REMEDY`], when only the WAL is damaged and the page file may be intact.
pub const WAL_REMEDY: &str = "restore a single member from a backup, or from its last checkpoint (`ringctl snapshot \
                              restore DATA-DIR/member/snap/db.ringd --data-dir NEW-DIR`); never restore a member of a \
                              cluster: remove it (`etcdctl member remove`), add it again (`etcdctl member add`) and \
                              start it with an empty directory";
