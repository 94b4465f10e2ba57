//! The recovery advice that corruption errors include.

/// How to recover from corrupt data. A cluster member must not be restored from a backup: it would forget its votes and
/// the entries that it acknowledged, and committed entries could be lost.
pub const REMEDY: &str = "if the file was copied from a running member, copy it again; \
                          for a single member, save what is intact with `ringctl salvage DATA-DIR NEW-BACKUP`, or \
                          restore a backup; never restore a member of a cluster: remove it (`etcdctl member remove`), \
                          add it again (`etcdctl member add`) and start it with an empty directory";

/// Like [`REMEDY`], for when only the WAL is corrupt and the page file may be intact.
pub const WAL_REMEDY: &str = "for a single member, save what is intact with `ringctl salvage DATA-DIR NEW-BACKUP`, or \
                              restore a backup or its last checkpoint (`ringctl snapshot restore \
                              DATA-DIR/member/snap/db --without-wal --data-dir NEW-DIR`); never restore a member of \
                              a cluster: remove it (`etcdctl member remove`), add it again (`etcdctl member add`) and \
                              start it with an empty directory";
