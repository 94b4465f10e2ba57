//! Finds the unknown names that must stop startup. An unknown variable or key is otherwise ignored with a warning, as
//! in etcd. But ignoring a misspelt one could leave a port open, or start an empty store beside the real one.

use super::flags::{FLAGS, Flag, FlagSupportLevel};
use super::names;

/// The flags other than those of TLS that restrict or record access.
const PROTECTIVE: [&str; 4] = [
    "audit-log",
    "enforce-root-password",
    "host-whitelist",
    "initial-root-password-file",
];

/// The flags that select the member's data.
const SELECTING_DATA: [&str; 6] = [
    "config-file",
    "data-dir",
    "initial-cluster",
    "initial-cluster-state",
    "initial-snapshot",
    "wal-dir",
];

/// The names that etcd 2, Bitnami's image and common sense have for a protective flag.
const SYNONYMS: [(&str, &str); 8] = [
    ("ca-file", "trusted-ca-file"),
    ("client-auth", "client-cert-auth"),
    ("crl-file", "client-crl-file"),
    ("peer-ca-file", "peer-trusted-ca-file"),
    ("peer-cert-auth", "peer-client-cert-auth"),
    ("peer-client-auth", "peer-client-cert-auth"),
    ("root-password", "initial-root-password-file"),
    ("root-password-file", "initial-root-password-file"),
];

/// A key of the config file that contains one of these is about security.
const SECURITY_WORDS: [&str; 11] = [
    "allowed",
    "auth",
    "cafile",
    "cert",
    "cipher",
    "crl",
    "password",
    "security",
    "ssl",
    "tls",
    "whitelist",
];

/// Names of at least this length may have two typing errors, and shorter ones one.
const LONG_NAME_BYTES: usize = 10;

/// Whether a port or the data is less protected if this flag is ignored.
pub(super) fn is_protective(flag: &Flag) -> bool {
    let is_neutral = ["peer-skip-client-san-verification", "self-signed-cert-validity"].contains(&flag.name);
    (flag.handling == FlagSupportLevel::TlsOnly && !is_neutral) || PROTECTIVE.contains(&flag.name)
}

/// The flag that an unknown name stands for, if that flag is protective or selects the data. The name may differ in
/// case, separators, the order of its words, and by typing errors.
pub(super) fn intended_flag(name: &str) -> Option<&'static str> {
    let flags = FLAGS.iter().filter(|flag| is_protective(flag)).map(|flag| flag.name);
    let own = flags.chain(SELECTING_DATA).map(|flag| (flag, flag));
    let nested = own
        .clone()
        .filter_map(|(_, flag)| Some((names::nested_key(flag)?, flag)));
    let folded = fold(name);
    let words = sorted_words(name);
    let distances = own.chain(nested).chain(SYNONYMS).map(|(spelling, flag)| {
        if sorted_words(spelling) == words {
            (0, flag)
        } else {
            (strsim::damerau_levenshtein(&fold(spelling), &folded), flag)
        }
    });
    let (distance, flag) = distances.min()?;
    (distance <= 1 + usize::from(folded.len() >= LONG_NAME_BYTES)).then_some(flag)
}

/// Whether a key of the config file seems to add protection. Variables are not judged by this, because other programs
/// have theirs in the same environment, such as `ETCD_CACERT` for a client.
pub(super) fn is_about_security(key: &str) -> bool {
    let key = fold(key).replace("author", "");
    SECURITY_WORDS.iter().any(|word| key.contains(word)) && !key.contains("skip") && !key.contains("insecure")
}

fn fold(name: &str) -> String {
    name.to_ascii_lowercase()
        .replace(|c: char| !c.is_ascii_alphanumeric(), "")
}

fn sorted_words(name: &str) -> Vec<String> {
    let mut words = Vec::from_iter(name.split(['-', '_', '.', ' ']).map(fold));
    words.sort();
    words
}
