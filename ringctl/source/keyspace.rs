//! Reads by key, which are the same for a cluster, a file and a backup.

use super::stored::{StoredKeys, file_failure};
use futures_util::future::select_ok;
use ringctl_online::failure::{Failure, Result};
use ringd_backup::Timestamp;
use ringd_client::proto::{KeyValue, LeaseTimeToLiveRequest, RangeRequest, RangeResponse};
use ringd_client::{Bytes, Client, Code, Error, Reason};

pub enum Keyspace {
    Cluster {
        client: Client,
        /// 0 reads each page at the then current revision, so that no compaction ends a long scan.
        revision: i64,
        /// Whether to read without a quorum's confirmation.
        serializable: bool,
    },
    Stored(Box<StoredKeys>),
}

/// A put or a deletion of a key.
pub struct Version {
    pub pair: KeyValue,
    pub is_deletion: bool,
    pub time: Option<Timestamp>,
}

/// The last version of a key at a revision.
pub enum Lookup {
    Found(Version),
    /// A cluster also answers this for a deleted key.
    Absent,
    Compacted,
}

/// The seconds of a lease, as far as the source has them.
#[derive(Default)]
pub struct LeaseTimes {
    pub granted: Option<i64>,
    /// Negative if the lease has ended.
    pub remaining: Option<i64>,
}

/// A client of one member that has just served `probe`, a linearizable read. Its local calls give current results.
pub async fn current_member(client: &Client, probe: &RangeRequest) -> Result<Client> {
    let confirm = |endpoint: String| {
        Box::pin(async move {
            let member = client.with_endpoint(&endpoint)?;
            member.call(probe.clone()).await?;
            Ok::<_, Error>(member)
        })
    };
    Ok(select_ok(client.endpoints().into_iter().map(confirm)).await?.0)
}

impl Keyspace {
    /// The keys that a member has now, which may be outdated.
    pub fn serializable(client: &Client) -> Keyspace {
        Keyspace::Cluster {
            client: client.clone(),
            revision: 0,
            serializable: true,
        }
    }

    /// The current keys of a cluster, as a quorum confirms them.
    pub fn latest(client: &Client) -> Keyspace {
        Keyspace::Cluster {
            client: client.clone(),
            revision: 0,
            serializable: false,
        }
    }

    /// The revision that is read; 0 for a cluster's current one.
    pub fn revision(&self) -> i64 {
        match self {
            Keyspace::Cluster { revision, .. } => *revision,
            Keyspace::Stored(stored) => stored.revision,
        }
    }

    /// Gives a request the revision and the consistency of this keyspace.
    pub(super) fn pinned(&self, request: RangeRequest) -> RangeRequest {
        RangeRequest {
            revision: self.revision(),
            serializable: matches!(self, Keyspace::Cluster { serializable: true, .. }),
            ..request
        }
    }

    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        match self {
            Keyspace::Stored(stored) => stored.range(&request, usize::MAX),
            Keyspace::Cluster { client, .. } => Ok(client.call(self.pinned(request)).await?),
        }
    }

    /// Like [`Self::range`], but asks for fewer keys while the response is too large for the client or the server.
    pub(super) async fn page(&self, mut request: RangeRequest) -> Result<RangeResponse> {
        let Keyspace::Cluster { client, .. } = self else {
            return self.range(request).await;
        };
        loop {
            match client.call(self.pinned(request.clone())).await {
                Err(error)
                    if error.code() == Code::ResourceExhausted && error.reason().is_none() && request.limit > 1 =>
                {
                    request.limit = (request.limit / 16).max(1);
                }
                result => return Ok(result?),
            }
        }
    }

    /// Revision 0 is the latest.
    pub async fn version_at(&self, key: &Bytes, revision: i64) -> Result<Lookup> {
        match self {
            Keyspace::Stored(stored) if (1..stored.compact_revision).contains(&revision) => Ok(Lookup::Compacted),
            Keyspace::Stored(stored) if revision > stored.revision => {
                Err(Failure::error(format!("revision {revision} is in the source's future")))
            }
            Keyspace::Stored(stored) => {
                let (mut entries, _) = stored.index.seek(key, if revision > 0 { revision } else { i64::MAX })?;
                let Some(entry) = entries.next().transpose()?.filter(|entry| entry.key == *key) else {
                    return Ok(Lookup::Absent);
                };
                Ok(Lookup::Found(Version {
                    is_deletion: entry.is_deletion,
                    time: entry.time.map(Timestamp),
                    pair: stored.pair(entry, true)?,
                }))
            }
            Keyspace::Cluster {
                client, serializable, ..
            } => {
                let request = RangeRequest {
                    revision,
                    serializable: *serializable,
                    ..RangeRequest::key(key)
                };
                let mut response = match client.call(request).await {
                    Err(error) if error.reason() == Some(Reason::Compacted) => return Ok(Lookup::Compacted),
                    result => result?,
                };
                Ok(response.kvs.pop().map_or(Lookup::Absent, |pair| {
                    Lookup::Found(Version {
                        pair,
                        is_deletion: false,
                        time: None,
                    })
                }))
            }
        }
    }

    pub async fn lease(&self, id: i64) -> Result<LeaseTimes> {
        match self {
            Keyspace::Stored(stored) => {
                let granted = stored
                    .file
                    .as_ref()
                    .map(|file| file.lease_ttl(id).map_err(file_failure));
                Ok(LeaseTimes {
                    granted: granted.transpose()?.flatten(),
                    remaining: None,
                })
            }
            Keyspace::Cluster { client, .. } => {
                // Only the leader knows the remaining time, so without one this would wait.
                let client = client.with_require_leader(true);
                let lease = client.call(LeaseTimeToLiveRequest { id, keys: false }).await?;
                Ok(LeaseTimes {
                    granted: (lease.ttl >= 0).then_some(lease.granted_ttl),
                    remaining: Some(lease.ttl),
                })
            }
        }
    }
}
