//! Request counts by the API version that clients declare.

use crate::limits::diagnostics::METRICS_CLIENT_VERSIONS;
use ringd_metrics::Cell;
use std::sync::OnceLock;

/// The label for clients that declare no version, and for versions beyond the table's capacity.
const UNKNOWN: &str = "unknown";
/// The length limit of a client version. Longer ones count as [`UNKNOWN`], as do those with whitespace or control
/// characters.
const VERSION_BYTES: usize = 32;

/// One thread's request counts by client version. Clients control that string, so the number of labels is capped.
#[derive(Debug, Default)]
pub struct ClientVersions {
    unknown: [Cell; 2],
    known: [OnceLock<RequestsByClientVersion>; METRICS_CLIENT_VERSIONS],
}

#[derive(Debug)]
struct RequestsByClientVersion {
    name: Box<str>,
    requests: [Cell; 2],
}

impl ClientVersions {
    /// Counts a request from a client that declares `version`.
    pub fn count(&self, version: Option<&[u8]>, is_stream: bool) {
        let requests = version.and_then(|version| self.find(version)).unwrap_or(&self.unknown);
        requests[usize::from(is_stream)].add(1);
    }

    fn find(&self, version: &[u8]) -> Option<&[Cell; 2]> {
        if version.len() > VERSION_BYTES || version == UNKNOWN.as_bytes() {
            return None;
        }
        for slot in &self.known {
            let known = match slot.get() {
                Some(known) => known,
                None => {
                    let name = std::str::from_utf8(version).ok()?;
                    if name.contains(|c: char| c.is_control() || c.is_whitespace()) {
                        return None;
                    }
                    let name = name.into();
                    let requests = Default::default();
                    slot.get_or_init(|| RequestsByClientVersion { name, requests })
                }
            };
            if known.name.as_bytes() == version {
                return Some(&known.requests);
            }
        }
        None
    }

    /// Every version with its unary and stream request counts.
    pub fn iter(&self) -> impl Iterator<Item = (&str, [u64; 2])> {
        let known = self.known.iter().map_while(OnceLock::get);
        let known = known.map(|version| (&*version.name, &version.requests));
        let all = std::iter::once((UNKNOWN, &self.unknown)).chain(known);
        all.map(|(name, requests)| (name, [requests[0].get(), requests[1].get()]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_tracked_versions_is_bounded() {
        let clients = ClientVersions::default();
        clients.count(Some(b"3.5"), false);
        clients.count(Some(b"3.5"), true);
        clients.count(Some(b"3.5"), true);
        clients.count(Some(b"3.7"), false);
        let unprintable = ["3\t5", "3\u{85}5", "3\u{2028}5"].map(|version| Some(version.as_bytes()));
        for version in [None, Some(&b"unknown"[..]), Some(b"\xff"), Some(&[b'3'; 33])] {
            clients.count(version, false);
        }
        unprintable
            .into_iter()
            .for_each(|version| clients.count(version, false));
        let found: Vec<_> = clients.iter().collect();
        assert_eq!(found, [("unknown", [7, 0]), ("3.5", [1, 2]), ("3.7", [1, 0])]);
        for number in 0..100 {
            clients.count(Some(format!("4.{number}").as_bytes()), false);
        }
        let found: Vec<_> = clients.iter().collect();
        assert_eq!(found.len(), 1 + METRICS_CLIENT_VERSIONS);
        assert_eq!(found.iter().map(|(_, [unary, _])| unary).sum::<u64>(), 1 + 1 + 7 + 100);
    }
}
