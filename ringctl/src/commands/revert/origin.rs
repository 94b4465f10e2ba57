//! Looks for signs that a file is of another cluster than the one that a revert would write to.
//!
//! A snapshot does not record its cluster's ID, but it has the members. Their IDs derive from their URLs, so two
//! clusters can have the same ones. Therefore some keys are compared too: what the cluster has not written since the
//! file's revision must be the same in both.

use ringctl_kubernetes::keys::Registry;
use ringctl_online::failure::Result;
use ringctl_online::go;
use ringctl_source::Source;
use ringd_backup::KeySelection;
use ringd_backup::restore::RestorePoint;
use ringd_client::proto::{KeyValue, MemberListRequest, RangeRequest};
use ringd_client::{Client, Reason};

/// The number of keys that are compared in each sampled range.
const SAMPLE_KEYS: i64 = 20;

/// Why `source` may be of another cluster, if it is a file. `prefixes` are what the revert is about.
pub(super) async fn doubt(
    client: &Client,
    source: &Source,
    registry: &Registry,
    prefixes: &[&[u8]],
) -> Result<Option<String>> {
    let Source::File(file) = source else {
        return Ok(None);
    };
    let members = client.call(MemberListRequest { linearizable: false }).await?.members;
    if !members
        .iter()
        .any(|member| file.members.iter().any(|(id, _)| *id == member.id))
    {
        return Ok(Some("it has none of this cluster's members".to_string()));
    }
    // Every Kubernetes cluster has its own UID in this key, which is rarely written.
    let mut ranges = vec![
        RangeRequest::key(registry.namespace_key("kube-system")),
        RangeRequest::prefix(""),
    ];
    ranges.extend(prefixes.iter().map(RangeRequest::prefix));
    let mut sample = Vec::<KeyValue>::new();
    for range in ranges {
        let mut range = range.with_limit(SAMPLE_KEYS);
        range.revision = file.revision;
        let mut read = client.call(range.clone()).await;
        if read
            .as_ref()
            .is_err_and(|error| error.reason() == Some(Reason::Compacted))
        {
            read = client.call(RangeRequest { revision: 0, ..range }).await;
        }
        match read {
            Ok(response) => sample.extend(
                response
                    .kvs
                    .into_iter()
                    .filter(|pair| pair.mod_revision <= file.revision),
            ),
            Err(error) if error.reason() == Some(Reason::PermissionDenied) => {}
            Err(error) if error.reason() == Some(Reason::FutureRevision) => {
                return Ok(Some(format!(
                    "this cluster has not reached its revision {}",
                    file.revision
                )));
            }
            Err(error) => return Err(error.into()),
        }
    }
    if sample.is_empty() {
        return Ok(None);
    }
    let keys: KeySelection = sample.iter().map(|pair| KeySelection::key(&pair.key)).collect();
    let (_, stored, _) = source.read_keys(&keys, RestorePoint::Latest).await?;
    let differs = |pair: &&KeyValue| stored.get(&pair.key).is_none_or(|stored| stored.value != pair.value);
    let other = sample.iter().find(differs);
    Ok(other.map(|pair| {
        format!(
            "the two disagree on {} at revision {}",
            go::quote(&pair.key),
            file.revision
        )
    }))
}
