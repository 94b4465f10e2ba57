//! Finds the earlier writes for which a write must wait, so that it meets the state that it met in the capture.
//!
//! Writes that have nothing in common are in flight together, as they were. Two conflict if one changes a key that the
//! other changes or compares. Only the last [`WINDOW_WRITES`] matter, because a run completes all earlier ones first.

use super::limits::WINDOW_WRITES;
use ringd_client::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

/// A key or a range of keys, in etcd's notation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Span {
    key: Bytes,
    end: Bytes,
}

impl Span {
    /// Copies the bytes, which would otherwise keep their whole request in memory.
    pub(super) fn new(key: &[u8], end: &[u8]) -> Span {
        Span {
            key: Bytes::copy_from_slice(key),
            end: Bytes::copy_from_slice(end),
        }
    }

    pub(super) fn everything() -> Span {
        Span::new(b"\0", b"\0")
    }

    /// A lease is ordered like a key. A real key with the same bytes would only cause a needless wait.
    pub(super) fn lease(id: i64) -> Span {
        Span::new(&[b"\0lease", &id.to_be_bytes()[..]].concat(), b"")
    }

    fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let key = &self.key[..];
        let end = match &self.end[..] {
            [] => Bound::Included(key),
            [0] => Bound::Unbounded,
            end => Bound::Excluded(end.max(key)),
        };
        (Bound::Included(key), end)
    }

    fn overlaps(&self, other: &Span) -> bool {
        use std::ops::RangeBounds;
        let has_start_of = |outer: &Span, inner: &Span| RangeBounds::<[u8]>::contains(&outer.bounds(), &inner.key[..]);
        has_start_of(self, other) || has_start_of(other, self)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// The keys and leases that a write compares or changes.
pub(super) type Footprint = Vec<(Span, Access)>;

/// The recent writes that have used one key.
#[derive(Default)]
struct KeyUsers {
    writer: Option<u64>,
    /// Those after the writer.
    readers: VecDeque<u64>,
}

#[derive(Default)]
pub(super) struct Order {
    /// The number of the next write.
    next: u64,
    keys: BTreeMap<Bytes, KeyUsers>,
    ranges: VecDeque<(u64, Span, Access)>,
    /// The single keys of each write in the window.
    window: VecDeque<Vec<Bytes>>,
}

impl Order {
    /// Adds the next write, and returns how far ahead each one is that it must wait for.
    pub(super) fn add(&mut self, footprint: Footprint) -> Vec<u32> {
        self.forget_oldest();
        let number = self.next;
        self.next += 1;
        let mut earlier = Vec::new();
        for (span, access) in &footprint {
            for (_, users) in self.keys.range::<[u8], _>(span.bounds()) {
                earlier.extend(users.writer);
                if *access == Access::Write {
                    earlier.extend(&users.readers);
                }
            }
            let conflicts = |(_, range, other): &&(u64, Span, Access)| {
                (*access == Access::Write || *other == Access::Write) && range.overlaps(span)
            };
            earlier.extend(self.ranges.iter().filter(conflicts).map(|(number, ..)| number));
        }
        let mut keys = Vec::new();
        for (span, access) in footprint {
            if !span.end.is_empty() {
                // A later write that waits for this one waits for what this one has waited for.
                if access == Access::Write {
                    self.ranges.retain(|(_, range, _)| *range != span);
                }
                self.ranges.push_back((number, span, access));
                continue;
            }
            let users = self.keys.entry(span.key.clone()).or_default();
            match access {
                Access::Read => users.readers.push_back(number),
                Access::Write => {
                    users.writer = Some(number);
                    users.readers.clear();
                }
            }
            keys.push(span.key);
        }
        self.window.push_back(keys);
        earlier.sort_unstable();
        earlier.dedup();
        earlier.into_iter().map(|earlier| (number - earlier) as u32).collect()
    }

    fn forget_oldest(&mut self) {
        if self.window.len() < WINDOW_WRITES {
            return;
        }
        let oldest = self.next - WINDOW_WRITES as u64;
        while self.ranges.pop_front_if(|(number, ..)| *number == oldest).is_some() {}
        for key in self.window.pop_front().unwrap_or_default() {
            let Some(users) = self.keys.get_mut(&key) else { continue };
            users.writer.take_if(|writer| *writer == oldest);
            users.readers.pop_front_if(|reader| *reader == oldest);
            if users.writer.is_none() && users.readers.is_empty() {
                self.keys.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a` compares the key a, and `A` changes it. `a-c` and `A-C` are ranges, and `A-` has no end.
    fn footprint(text: &str) -> Footprint {
        let parse = |word: &str| {
            let is_write = word.starts_with(char::is_uppercase);
            let word = word.to_lowercase();
            let span = match word.split_once('-') {
                Some((key, "")) => Span::new(key.as_bytes(), b"\0"),
                Some((key, end)) => Span::new(key.as_bytes(), end.as_bytes()),
                None => Span::new(word.as_bytes(), b""),
            };
            (span, if is_write { Access::Write } else { Access::Read })
        };
        text.split('+').map(parse).collect()
    }

    #[test]
    fn last_write_waits_only_for_those_that_conflict_with_it() {
        for (writes, expected) in [
            ("A B A", &[2][..]),
            ("A A A", &[1]),
            ("A B C", &[]),
            ("L l+A l+B", &[2]),
            ("L l+A l+B L", &[3, 2, 1]),
            ("a+A a+A", &[1]),
            ("A B C A-C", &[3, 2]),
            ("A-C B", &[1]),
            ("A-C C", &[]),
            ("a-c b-d", &[]),
            ("a-c B-D", &[1]),
            ("B- A Z", &[2]),
            ("A-C A-C b", &[1]),
            ("B C-A", &[]),
        ] {
            let mut order = Order::default();
            let waits = Vec::from_iter(writes.split(' ').map(|write| order.add(footprint(write))));
            assert_eq!(waits.last().unwrap(), expected, "{writes}");
        }
    }

    #[test]
    fn writes_beyond_the_window_are_forgotten() {
        let mut order = Order::default();
        order.add(footprint("A+b+b+C-D"));
        order.add(footprint("E"));
        for _ in 2..WINDOW_WRITES {
            order.add(footprint("z"));
        }
        assert_eq!(order.add(footprint("A-F")), [WINDOW_WRITES as u32 - 1]);
        assert_eq!((order.keys.len(), order.ranges.len()), (2, 1));
    }
}
