//! Which settings may leave a member, as in a bug report.

use super::flags::{self, FlagType};

const REDACTED: &str = "REDACTED";
/// The flags of free text that hold no secret. Every other flag of free text is redacted, so a new flag is safe by
/// default.
const PUBLIC_TEXTS: [&str; 9] = [
    "auto-compaction-retention",
    "cpus",
    "discovery-srv",
    "discovery-srv-name",
    "feature-gates",
    "initial-cluster",
    "io-driver",
    "memory-budget",
    "name",
];

/// The value of a flag, or `REDACTED` if it could be a secret.
pub fn redact<'a>(name: &str, value: &'a str) -> &'a str {
    let is_public = match flags::find(name).map(|flag| flag.kind) {
        None => false,
        Some(FlagType::Text) => PUBLIC_TEXTS.contains(&name),
        Some(_) => !name.contains("password"),
    };
    // A URL can have a password, and a key can be given in place of its path.
    if is_public && !value.contains('@') && !value.contains("-----") {
        value
    } else {
        REDACTED
    }
}
