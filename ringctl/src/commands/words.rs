//! Splits the lines that `txn` and `watch --interactive` read into words.

use ringctl_online::failure::{Failure, Result};
use ringctl_online::go;
use ringctl_online::program::Program;
use ringd_client::Bytes;

/// Splits at white space. Double quotes take Go's escapes, and single quotes take none.
///
/// etcdctl skips an unmatched quote.
pub(super) fn split(mut line: &[u8], program: Program) -> Result<Vec<Bytes>> {
    let check_unmatched = || match program {
        Program::Etcdctl => Ok(()),
        _ => Err(Failure::invalid_input("a quote is not closed on its line")),
    };
    let mut words = Vec::new();
    loop {
        line = line.trim_ascii_start();
        line = match line {
            [] => return Ok(words),
            [b'"', after_quote @ ..] => match go::split_quoted(line) {
                Some((body, rest)) => {
                    let word = go::unescape(body).ok_or_else(|| Failure::invalid_input(go::INVALID_SYNTAX))?;
                    words.push(word.into());
                    rest
                }
                None => check_unmatched().map(|()| after_quote)?,
            },
            [b'\'', after_quote @ ..] => match after_quote.iter().position(|byte| *byte == b'\'') {
                Some(end) => {
                    words.push(Bytes::copy_from_slice(&after_quote[..end]));
                    &after_quote[end + 1..]
                }
                None => check_unmatched().map(|()| after_quote)?,
            },
            _ => {
                let (word, rest) = split_word(line);
                words.push(Bytes::copy_from_slice(word));
                rest
            }
        };
    }
}

/// Splits before the first white space.
pub(super) fn split_word(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(text.iter().position(u8::is_ascii_whitespace).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_double_quotes_take_escapes() {
        let words = split(br#" put "a b\x21\n" 'c \n' "" "open"#, Program::Etcdctl).unwrap();
        assert_eq!(words, ["put", "a b!\n", r"c \n", "", "open"]);
        assert!(split(br#""\q""#, Program::Etcdctl).is_err());
    }
}
