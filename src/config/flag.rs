//! The description of a flag: name, default, type, and how ringd handles it.

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagType {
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
    /// A list of URLs.
    Urls,
}

/// How ringd handles a flag that is set to a non-default value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagSupportLevel {
    /// The flag takes effect.
    Used,
    /// The flag tunes a part of etcd that ringd does not have or does not tune yet: ignored, with a warning.
    Ignored,
    /// The flag applies only to https URLs, as in etcd.
    TlsOnly,
}

/// The definition of a command-line flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The flag's name, without dashes.
    pub name: &'static str,
    /// The flag's default value, as text.
    pub default: &'static str,
    /// The type of the flag's value.
    pub kind: FlagType,
    /// Whether ringd uses or ignores the flag.
    pub handling: FlagSupportLevel,
}
