//! The kinds of damage to a file.

/// The reason why a file's contents cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// A checksum or a structure is wrong.
    Corrupt,
    /// The medium has failed a read. The next one may succeed, so this alone raises no alarm.
    Unreadable,
    /// The file's checksums are valid, but a quorum has other data.
    Diverged,
}
