//! One of etcd's two snapshots.

use super::log::Position;
use super::metadata::Metadata;
use ringctl_data_files::data_file::DataFile;
use ringd_state_machine::state::backend::{Row, names};
use ringd_state_machine::state::version::{MIN_STORAGE_VERSION, MinorVersion};
use ringd_storage::wal;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

pub struct Snapshot {
    pub file: DataFile,
    /// The last applied entry.
    pub position: Position,
    /// The cluster version; `None` until the cluster has decided it.
    pub(crate) version: Option<MinorVersion>,
    pub(crate) metadata: Metadata,
}

impl Snapshot {
    /// Waits up to `timeout` for the lock on the file.
    pub fn open(path: &Path, timeout: Duration) -> Result<Snapshot> {
        let file = DataFile::open(path, timeout)?;
        let name = path.display();
        if let (_, Some(_)) = file.sizes() {
            return Err(format!("{name} is ringd's page file; the trial needs snapshots of etcd").into());
        }
        let (mut position, mut version) = (Position::default(), None);
        let mut metadata = Metadata::default();
        for bucket in Metadata::BUCKETS.into_iter().chain([names::META, names::CLUSTER]) {
            file.for_each_pair(bucket, &mut |key, value| {
                match Row::decode(bucket, key, value)? {
                    Some(Row::ConsistentIndex(index)) => position.index = index,
                    Some(Row::Term(term)) => position.term = term,
                    Some(Row::ClusterVersion(text)) => version = MinorVersion::parse(&text),
                    Some(row) => metadata.add(row),
                    None => {}
                }
                Ok(())
            })?;
        }
        let supported = MIN_STORAGE_VERSION..=MinorVersion::ours();
        if let Some(version) = version.filter(|version| !supported.contains(version)) {
            let version = version.short();
            return Err(format!("{name} has the cluster version {version}; the trial needs 3.5 to 3.7").into());
        }
        if !(1..=i64::MAX as u64).contains(&position.index) {
            return Err(format!("{name} records no valid log position, so no WAL can continue it").into());
        }
        Ok(Snapshot {
            file,
            position,
            version,
            metadata,
        })
    }

    pub fn bytes(&self) -> u64 {
        self.file.sizes().0
    }

    /// Fails unless the snapshot's cluster has the WAL's member.
    pub(super) fn check_member(&self, owner: wal::Metadata) -> Result<()> {
        if self.file.members.iter().any(|(id, _)| *id == owner.node_id) {
            return Ok(());
        }
        let (name, id) = (self.file.path.display(), owner.node_id);
        Err(format!("{name} has no member {id:x}, which wrote the WAL; take all three inputs from one member").into())
    }
}

pub(super) fn check_order(before: &Snapshot, after: &Snapshot) -> Result<()> {
    let [first, second] = [before, after].map(|snapshot| snapshot.position.index);
    if first <= second {
        return Ok(());
    }
    Err(format!("the snapshots are in the wrong order: the first is at entry {first}, the second at {second}").into())
}
