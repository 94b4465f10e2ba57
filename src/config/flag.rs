//! The description of a flag: name, default, type, and how ringd handles it.

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any text.
    Text,
    /// A keyword or other string for which an empty value means the default.
    Word,
    /// A file path, which need not be UTF-8.
    Path,
    /// `true` or `false`; alone on the command line it means `true`.
    Boolean,
    /// An integer, possibly negative.
    Integer,
    /// A Go duration such as `300ms` or `1h30m`. In the config file, also an integer number of nanoseconds.
    Duration,
    /// Comma-separated strings, or a list in the config file. An empty list means the default.
    List,
    /// URLs, as a list.
    Urls,
}

/// How ringd handles a flag that is set to a non-default value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handling {
    /// It takes effect.
    Used,
    /// It tunes a part of etcd that ringd does not have or does not tune yet: ignored, with a warning.
    Ignored,
    /// It applies only to https URLs, as in etcd.
    TlsOnly,
}

/// One flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name without dashes.
    pub name: &'static str,
    /// Its default as text.
    pub default: &'static str,
    /// The type of its value.
    pub kind: Kind,
    /// How ringd handles it.
    pub handling: Handling,
}
