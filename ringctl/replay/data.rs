//! The data with which every run starts, and the check of that with which it ends.

use super::limits::LEASE_TTL_S;
use aws_lc_rs::digest::{Context, SHA256};
use prost::Message;
use ringctl_data_files::data_file::DataFile;
use ringctl_data_files::snapshot_file;
use ringctl_online::failure::Result;
use ringctl_source::{KeyStream, Keyspace, SortedKeys};
use ringd_backup::KeySelection;
use ringd_state_machine::state::backend::{Row, names};
use std::error::Error;
use std::fs::File;

/// Copies the first snapshot without its members, cluster version, alarms and users, and with leases that do not
/// expire. So a scratch member never learns the address of a real one, can be an older etcd, and needs no password.
pub(super) fn write_start(before: &DataFile, mut file: File) -> Result<(), Box<dyn Error>> {
    snapshot_file::write(&mut file, |bucket, visit| match bucket {
        names::KEY | names::META => before.for_each_pair(bucket, visit),
        names::LEASE => before.for_each_pair(bucket, &mut |key, value| {
            let Some(Row::Lease(mut lease)) = Row::decode(bucket, key, value)? else {
                return Ok(());
            };
            lease.ttl = LEASE_TTL_S;
            lease.remaining_ttl = 0;
            visit(key, &lease.encode_to_vec())
        }),
        _ => Ok(()),
    })?;
    Ok(file.sync_all()?)
}

/// Stands for all keys with their values, versions and leases. Their revisions are left out, since a run can swap them.
#[derive(PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub keys: u64,
    /// The size of the keys and values.
    pub bytes: u64,
    digest: Vec<u8>,
}

impl Fingerprint {
    pub(super) async fn of(keyspace: &Keyspace) -> Result<Fingerprint> {
        let everything = KeySelection::prefix("");
        let mut stream = KeyStream::new(keyspace, &everything);
        let mut hash = Context::new(&SHA256);
        let mut keys = 0;
        let mut bytes = 0;
        while let Some(state) = stream.next().await? {
            let pair = &state.pair;
            let fields = [pair.key.len() as u64, pair.version as u64, pair.lease as u64];
            for number in fields.into_iter().chain(state.digest) {
                hash.update(&number.to_le_bytes());
            }
            hash.update(&pair.key);
            keys += 1;
            bytes += pair.key.len() as u64 + state.value_bytes;
        }
        Ok(Fingerprint {
            keys,
            bytes,
            digest: hash.finish().as_ref().to_vec(),
        })
    }
}
