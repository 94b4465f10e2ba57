//! Walks through two streams of keys side by side, with one item of each in memory.

use ringctl_online::failure::{Failure, Result};
use ringctl_online::go;
use std::cmp::Ordering;

/// Yields items in the ascending order of their keys, each key once.
pub trait SortedKeys {
    type Item;

    fn key(item: &Self::Item) -> &[u8];

    fn next(&mut self) -> impl Future<Output = Result<Option<Self::Item>>>;
}

/// The items of one key.
#[derive(Debug, PartialEq, Eq)]
pub enum Merged<T> {
    OnlyFirst(T),
    OnlySecond(T),
    Both(T, T),
}

pub struct Merge<S: SortedKeys> {
    first: Peeked<S>,
    second: Peeked<S>,
}

struct Peeked<S: SortedKeys> {
    stream: S,
    item: Option<S::Item>,
    last_key: Option<Vec<u8>>,
    is_ended: bool,
}

impl<S: SortedKeys> Peeked<S> {
    fn new(stream: S) -> Peeked<S> {
        Peeked {
            stream,
            item: None,
            last_key: None,
            is_ended: false,
        }
    }

    async fn peek(&mut self) -> Result<Option<&[u8]>> {
        if self.item.is_none() && !self.is_ended {
            self.item = self.stream.next().await?;
            self.is_ended = self.item.is_none();
            if let Some(key) = self.item.as_ref().map(S::key)
                && self.last_key.replace(key.to_vec()).is_some_and(|last| *last >= *key)
            {
                // A corrupt member can do this, and the merge would then report keys as missing that are not.
                let message = format!("a source returned the key {} out of order", go::quote(key));
                return Err(Failure::error(message));
            }
        }
        Ok(self.item.as_ref().map(S::key))
    }
}

impl<S: SortedKeys> Merge<S> {
    pub fn new(first: S, second: S) -> Merge<S> {
        Merge {
            first: Peeked::new(first),
            second: Peeked::new(second),
        }
    }

    /// The items of the next key that either stream has.
    pub async fn next(&mut self) -> Result<Option<Merged<S::Item>>> {
        let order = match (self.first.peek().await?, self.second.peek().await?) {
            (Some(first), Some(second)) => first.cmp(second),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        let (first, second) = (&mut self.first.item, &mut self.second.item);
        Ok(match order {
            Ordering::Less => first.take().map(Merged::OnlyFirst),
            Ordering::Greater => second.take().map(Merged::OnlySecond),
            Ordering::Equal => (first.take().zip(second.take())).map(|(first, second)| Merged::Both(first, second)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    /// Each byte is a key, except that `!` is a failure.
    struct Letters(std::vec::IntoIter<u8>);

    impl SortedKeys for Letters {
        type Item = u8;

        fn key(item: &u8) -> &[u8] {
            std::slice::from_ref(item)
        }

        async fn next(&mut self) -> Result<Option<u8>> {
            match self.0.next() {
                Some(b'!') => Err(Failure::error("failed")),
                item => Ok(item),
            }
        }
    }

    fn merge(first: &[u8], second: &[u8]) -> Result<Vec<Merged<u8>>> {
        let letters = |keys: &[u8]| Letters(Vec::from(keys).into_iter());
        let mut merge = Merge::new(letters(first), letters(second));
        std::iter::from_fn(|| merge.next().now_or_never().unwrap().transpose()).collect()
    }

    #[test]
    fn every_pair_of_small_sets_is_merged_exactly() {
        let set = |bits: u8| Vec::from_iter((0..5).filter(|key| bits >> key & 1 == 1));
        for (first, second) in (0..32).flat_map(|first| (0..32).map(move |second| (first, second))) {
            let (first, second) = (set(first), set(second));
            let expected = (0..5).filter_map(|key| match (first.contains(&key), second.contains(&key)) {
                (true, true) => Some(Merged::Both(key, key)),
                (true, false) => Some(Merged::OnlyFirst(key)),
                (false, true) => Some(Merged::OnlySecond(key)),
                (false, false) => None,
            });
            assert_eq!(merge(&first, &second).unwrap(), Vec::from_iter(expected));
        }
    }

    #[test]
    fn failure_or_disorder_of_either_stream_is_no_end() {
        for (bad, text) in [
            ("ab!", "failed"),
            ("acb", "\"b\" out of order"),
            ("abb", "out of order"),
        ] {
            for (first, second) in [(bad, "a"), ("a", bad)] {
                let failure = merge(first.as_bytes(), second.as_bytes()).unwrap_err();
                assert!(failure.message.contains(text), "{failure:?}");
            }
        }
    }
}
