//! Compares the members' keys and values from outside, for clusters in which a member runs etcd.
//!
//! etcd applies no write while it hashes its store. Small pages, each followed by a pause, do not hold it up.

use super::probe::{Fact, Probe, Unknown};
use super::text::clean;
use futures_util::future::join_all;
use ringctl_online::failure::{Failure, FailureKind};
use ringctl_output::text::counted;
use ringctl_source::{KeyState, KeyStream, Keyspace, SortedKeys};
use ringd_backup::KeySelection;
use std::hash::{DefaultHasher, Hash, Hasher};
use tokio::time::{Instant, timeout_at};

/// For each member, a hash of its keys at `revision`, up to the first one on which the members differ.
pub(super) async fn hash(probes: &[&Probe], revision: i64, deadline: Instant) -> Vec<Fact<u32>> {
    let keyspaces = Vec::from_iter(probes.iter().map(|probe| Keyspace::Cluster {
        client: probe.contact.client.clone(),
        revision,
        serializable: true,
    }));
    let all = KeySelection::prefix("");
    let mut readers = Vec::from_iter(keyspaces.iter().map(|keyspace| Reader {
        keys: KeyStream::new(keyspace, &all),
        hasher: Ok(DefaultHasher::new()),
    }));
    for compared in 0.. {
        let steps = join_all(readers.iter_mut().map(|reader| reader.advance(compared, deadline))).await;
        let hashes = Vec::from_iter(readers.iter().flat_map(Reader::hash));
        if !steps.contains(&true) || hashes.windows(2).any(|pair| pair[0] != pair[1]) {
            break;
        }
        if hashes.len() < 2 {
            let cause = Unknown::new("no other voter's keys could be read to the end");
            return Vec::from_iter(readers.iter().map(|reader| reader.hash().and(Err(cause.clone()))));
        }
    }
    readers.iter().map(Reader::hash).collect()
}

struct Reader<'a> {
    keys: KeyStream<'a>,
    /// The hash of the keys so far, or why the member could not be read further.
    hasher: Fact<DefaultHasher>,
}

impl Reader<'_> {
    fn hash(&self) -> Fact<u32> {
        let hasher = self.hasher.as_ref().map_err(Unknown::clone)?;
        Ok(hasher.finish() as u32)
    }

    /// Hashes the next key, and returns whether there was one.
    async fn advance(&mut self, compared: usize, deadline: Instant) -> bool {
        let Ok(hasher) = &mut self.hasher else { return false };
        let cause = match timeout_at(deadline, self.keys.next()).await {
            Ok(Ok(Some(KeyState { pair, digest, .. }))) => {
                let fields = [pair.create_revision, pair.mod_revision, pair.version, pair.lease];
                (&pair.key, digest, fields).hash(hasher);
                return true;
            }
            Ok(Ok(None)) => return false,
            Ok(Err(Failure {
                kind: FailureKind::Denied,
                ..
            })) => "this needs the role root".to_string(),
            Ok(Err(failure)) => clean(failure.message),
            Err(_) => format!(
                "the time ended after {}; raise --command-timeout, or pass --scan-etcd at a quiet time",
                counted(compared, "key")
            ),
        };
        self.hasher = Err(Unknown::new(cause));
        false
    }
}
