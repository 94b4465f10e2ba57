//! The prefix that is the operand of `ls`, `usage` or `reclaim`.
//!
//! In ringctl's own commands, `*` stands for any bytes within one level, and `\*` for a star. These three took every
//! byte literally up to 0.4.0, and keys can have stars, as CoreDNS's do. A script that found keys then must get the
//! same keys now. So if keys start with the very text, that is still what it means.

use super::keyspace::Keyspace;
use ringctl_online::failure::{Failure, Result};
use ringctl_online::go;
use ringctl_output::stderr_line;
use ringd_client::proto::RangeRequest;
use ringd_client::{Bytes, Client, Reason};
use ringd_config::input::PrefixPattern;

pub enum Prefix {
    Literal(Bytes),
    Pattern(PrefixPattern),
}

impl Prefix {
    pub async fn resolve(text: &Bytes, keyspace: &Keyspace) -> Result<Prefix> {
        if !text.contains(&b'*') || is_literal(text, keyspace).await? {
            return Ok(Prefix::Literal(text.clone()));
        }
        let pattern = PrefixPattern::new(text);
        let literal = pattern.literal().map(Bytes::copy_from_slice);
        Ok(literal.map_or(Prefix::Pattern(pattern), Prefix::Literal))
    }

    /// The bytes with which every selected key begins.
    pub fn head(&self) -> Bytes {
        match self {
            Prefix::Literal(prefix) => prefix.clone(),
            Prefix::Pattern(pattern) => Bytes::copy_from_slice(pattern.head()),
        }
    }

    /// The range that has the keys of `text`, whichever it turns out to mean.
    pub fn covering(text: &[u8]) -> RangeRequest {
        let before_star = text.split(|byte| *byte == b'*').next().unwrap_or_default();
        RangeRequest::prefix(before_star.strip_suffix(b"\\").unwrap_or(before_star))
    }
}

/// The prefix of a command that deletes. It refuses wildcards, because a script that names a literal star would
/// otherwise delete other keys once its own are gone.
pub async fn prefix_to_delete(text: &Bytes, client: &Client) -> Result<Bytes> {
    if !text.contains(&b'*') || is_literal(text, &Keyspace::latest(client)).await? {
        return Ok(text.clone());
    }
    if has_wildcard(text) {
        return Err(Failure::error(format!(
            "no key begins with {}, and this command takes no wildcard; `ringctl ls` shows what it matches",
            go::quote(text)
        )));
    }
    Ok(Bytes::copy_from_slice(PrefixPattern::new(text).head()))
}

fn has_wildcard(text: &[u8]) -> bool {
    text.starts_with(b"*") || text.windows(2).any(|pair| pair[1] == b'*' && pair[0] != b'\\')
}

async fn is_literal(text: &Bytes, keyspace: &Keyspace) -> Result<bool> {
    let request = RangeRequest {
        count_only: true,
        ..RangeRequest::prefix(text)
    };
    let count = match keyspace {
        Keyspace::Stored(_) => keyspace.range(request).await?.count,
        Keyspace::Cluster { client, .. } => match client.call(keyspace.pinned(request)).await {
            // The user may have the permission for only the other meaning.
            Err(error) if error.reason() == Some(Reason::PermissionDenied) => 0,
            result => result?.count,
        },
    };
    if count > 0 {
        stderr_line!(
            "Warning: {} is taken literally, because keys start with it; \\* is always a star, and ** a wildcard",
            go::quote(text)
        );
    }
    Ok(count > 0)
}

/// The shortest prefix of `key` that matches. Every key with that prefix has the same match.
pub(super) fn matched<'k>(pattern: &PrefixPattern, key: &'k [u8]) -> Option<&'k [u8]> {
    if !pattern.matches(key) {
        return None;
    }
    let mut lengths = 0..key.len();
    while !lengths.is_empty() {
        let middle = lengths.start + lengths.len() / 2;
        if pattern.matches(&key[..middle]) {
            lengths.end = middle;
        } else {
            lengths.start = middle + 1;
        }
    }
    Some(&key[..lengths.start])
}

/// Whether a key can both match `pattern` and start with `prefix`. No `*` crosses a level, so the two are compared
/// level by level. `is_any` tells the levels of `prefix` that stand for every name, as a quota's `*` does.
pub fn overlaps(pattern: &[u8], prefix: &[u8], is_any: impl Fn(&[u8]) -> bool) -> bool {
    let is_slash = |byte: &u8| *byte == b'/';
    let mut levels = pattern.split_inclusive(is_slash).zip(prefix.split_inclusive(is_slash));
    levels.all(|(wanted, level)| {
        let wanted = PrefixPattern::new(wanted);
        if level.ends_with(b"/") {
            is_any(level) || wanted.matches(level)
        } else {
            wanted.head().starts_with(level) || level.starts_with(wanted.head())
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn match_is_the_shortest_prefix() {
        for (pattern, key, expected) in [
            ("/r/*/team/", "/r/pods/team/a/b", Some("/r/pods/team/")),
            ("/r/**/team/", "/r/pods/team/", Some("/r/pods/team/")),
            ("/r/*/te", "/r/pods/team/a", Some("/r/pods/te")),
            ("/*b", "/abab/b", Some("/ab")),
            ("/r/*/team/", "/r/group/widgets/team/a", None),
        ] {
            let found = matched(&PrefixPattern::new(pattern), key.as_bytes());
            assert_eq!(found, expected.map(str::as_bytes), "{pattern} {key}");
        }
    }

    #[test]
    fn prefix_overlaps_a_pattern_if_one_key_can_have_both() {
        for (pattern, prefix, expected) in [
            ("/r/*/team/", "/r/pods/team/", true),
            ("/r/*/team/", "/r/pods/team/a", true),
            ("/r/*/team/", "/r/pods/", true),
            ("/r/*/team/", "/r/pods/te", true),
            ("/r/*/team/", "/r/pods/*/", true),
            ("/r/*/te", "/r/pods/team/", true),
            ("/r/p*s/", "/r/po", true),
            ("/r/*/team/", "/r/pods/team2", false),
            ("/r/*/team/", "/r/group/widgets/team/", false),
            ("/r/p*s/", "/r/pod/", false),
            ("/r/p*s/", "/r/x", false),
        ] {
            let found = overlaps(pattern.as_bytes(), prefix.as_bytes(), |level| level == b"*/");
            assert_eq!(found, expected, "{pattern} {prefix}");
        }
    }

    #[test]
    fn covering_range_has_both_meanings() {
        for (text, start) in [("/a/b", "/a/b"), ("/a/*/b", "/a/"), (r"/a/\*/b", "/a/"), ("*", "")] {
            assert_eq!(Prefix::covering(text.as_bytes()), RangeRequest::prefix(start));
        }
    }

    #[test]
    fn only_a_star_without_a_backslash_is_a_wildcard() {
        for (text, expected) in [("*", true), ("/a/*", true), (r"/a/\*", false), (r"\**", true)] {
            assert_eq!(has_wildcard(text.as_bytes()), expected, "{text}");
        }
    }
}
