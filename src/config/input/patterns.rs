//! Key prefixes with wildcards.

use ringd_keys::PREFIX_BYTES_MAX;

const SEPARATOR: u8 = b'/';

/// A key prefix in which `*` stands for any bytes within one level, and `\*` for a star. A final `*` adds nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrefixPattern {
    /// The literal pieces before, between and after the stars. There is at least one.
    pieces: Vec<Vec<u8>>,
}

impl PrefixPattern {
    pub fn new(pattern: impl AsRef<[u8]>) -> PrefixPattern {
        let mut pieces = split_at_stars(pattern.as_ref());
        while pieces.len() > 1 && pieces.last().is_some_and(Vec::is_empty) {
            pieces.pop();
        }
        PrefixPattern { pieces }
    }

    /// The bytes with which every matching key begins.
    pub fn head(&self) -> &[u8] {
        &self.pieces[0]
    }

    /// The plain prefix that selects the same keys, if there is one.
    pub fn literal(&self) -> Option<&[u8]> {
        (self.pieces.len() == 1).then(|| self.head())
    }

    /// The earliest match of a piece is the best: a later one is in the same level, and leaves less for the next star.
    pub fn matches(&self, key: &[u8]) -> bool {
        let Some(rest) = key.strip_prefix(self.head()) else {
            return false;
        };
        let matched = self.pieces[1..].iter().try_fold(rest, |rest, piece| {
            let level = rest.iter().position(|byte| *byte == SEPARATOR).unwrap_or(rest.len());
            (0..=level).find_map(|skipped| rest[skipped..].strip_prefix(&piece[..]))
        });
        matched.is_some()
    }
}

/// Why a pattern cannot define groups of keys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PatternError {
    #[error("a * must be followed by /, as in /registry/*/; a plain prefix needs no *")]
    MisplacedStar,
    #[error("the prefix is longer than {max} bytes", max = PREFIX_BYTES_MAX)]
    TooLong,
}

/// Checks a pattern that makes a group of each match, such as a flow or a metric's label. A final `*` is refused: it
/// may mean one group or many.
pub(crate) fn check_grouping_pattern(pattern: &str) -> Result<(), PatternError> {
    if !pattern.split('*').skip(1).all(|rest| rest.starts_with('/')) {
        return Err(PatternError::MisplacedStar);
    }
    if pattern.len() > PREFIX_BYTES_MAX {
        return Err(PatternError::TooLong);
    }
    Ok(())
}

fn split_at_stars(mut rest: &[u8]) -> Vec<Vec<u8>> {
    let mut pieces = Vec::new();
    let mut piece = Vec::new();
    loop {
        rest = match rest {
            [] => break,
            [b'*', rest @ ..] => {
                pieces.push(std::mem::take(&mut piece));
                rest
            }
            [b'\\', byte @ b'*', rest @ ..] | [byte, rest @ ..] => {
                piece.push(*byte);
                rest
            }
        };
    }
    pieces.push(piece);
    pieces
}
