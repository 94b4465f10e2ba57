//! The selected keys at one revision, read from the cluster.

use crate::{Error, KeySelection, Result};
use bytes::Bytes;
use ringd_client::proto::KeyValue;
use ringd_client::{Client, Reason};
use std::collections::BTreeMap;

/// The selected keys at an earlier revision.
pub type Listing = BTreeMap<Bytes, ValueWithLease>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueWithLease {
    pub value: Bytes,
    pub lease: i64,
}

/// The selected keys at the cluster's current revision.
pub struct CurrentKeys {
    pub revision: i64,
    pub keys: BTreeMap<Bytes, CurrentValue>,
}

#[derive(PartialEq, Eq)]
pub struct CurrentValue {
    pub value: Bytes,
    pub lease: i64,
    pub mod_revision: i64,
}

impl ValueWithLease {
    /// Copies the pair's value, because a `Bytes` slice would keep the whole range response in memory.
    pub(super) fn of(pair: &KeyValue) -> ValueWithLease {
        ValueWithLease {
            value: Bytes::copy_from_slice(&pair.value),
            lease: pair.lease,
        }
    }
}

/// Reads keys from the cluster's history. `progress` is called for each key.
pub async fn read_revision(
    client: &Client,
    keys: &KeySelection,
    revision: i64,
    progress: &dyn Fn(),
) -> Result<Listing> {
    let mut listing = Listing::new();
    let insert = |pair: &KeyValue| {
        progress();
        listing.insert(Bytes::copy_from_slice(&pair.key), ValueWithLease::of(pair));
    };
    match keys.scan(client, revision, insert).await {
        Ok(_) => Ok(listing),
        Err(error) if error.reason() == Some(Reason::Compacted) => Err(Error::NotRestorable(format!(
            "revision {revision} has been compacted; revert from a backup with --from URL"
        ))),
        Err(error) => Err(error.into()),
    }
}

impl CurrentKeys {
    pub async fn read(client: &Client, selection: &KeySelection, progress: &dyn Fn()) -> Result<CurrentKeys> {
        let mut keys = BTreeMap::new();
        let insert = |pair: &KeyValue| {
            progress();
            let current = CurrentValue {
                value: Bytes::copy_from_slice(&pair.value),
                lease: pair.lease,
                mod_revision: pair.mod_revision,
            };
            keys.insert(Bytes::copy_from_slice(&pair.key), current);
        };
        let revision = selection.scan(client, 0, insert).await?;
        Ok(CurrentKeys { revision, keys })
    }
}
