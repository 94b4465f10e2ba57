//! What a flag is: its name, default and kind, and what ringd does with it.

/// What a flag's text must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any text.
    Text,
    /// One of a few words, or another text for which an empty one stands for the default.
    Word,
    /// A file's name, which need not be UTF-8.
    Path,
    /// `true` or `false`; alone on the command line it means `true`.
    Boolean,
    /// A whole number, possibly negative.
    Integer,
    /// A duration in Go's form, `300ms` or `1h30m`; a whole number of nanoseconds in the config file.
    Duration,
    /// Texts separated by commas; a comma-separated text or a list in the config file. None stands for the default.
    List,
    /// URLs, as a list.
    Urls,
}

/// What ringd does when a flag is set to something else than its default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handling {
    /// It takes effect.
    Used,
    /// It tunes a part of etcd that ringd does not have or does not tune yet: accepted, with one warning.
    Tuning,
    /// It counts for https URLs alone, as in etcd.
    OfTls,
}

/// One flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name without dashes.
    pub name: &'static str,
    /// Its default as text.
    pub default: &'static str,
    /// What its text must be.
    pub kind: Kind,
    /// What is done with it.
    pub handling: Handling,
}
