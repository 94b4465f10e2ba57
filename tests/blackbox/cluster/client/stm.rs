//! Software transactional memory at every isolation level.

use super::*;
use ringd_client::proto::{CompactionRequest, RangeRequest};
use ringd_client::{Error, Isolation, Stm};
use support::cluster::Cluster;

const LEVELS: [Isolation; 4] = [
    Isolation::SerializableSnapshot,
    Isolation::Serializable,
    Isolation::RepeatableReads,
    Isolation::ReadCommitted,
];

async fn number(stm: &Stm, key: &str) -> Result<i64, Error> {
    let value = stm.get(key).await?;
    Ok(value.map_or(0, |value| std::str::from_utf8(&value).unwrap().parse().unwrap()))
}

/// Runs a transaction that reads `a` and `b`, and writes `c`. Between the reads of its first attempt, another client
/// sets `changed` to 1, and may compact. Returns the sum of `a` and `b` in each attempt that has read both.
async fn sums_with_change(client: &Client, isolation: Isolation, changed: &str, compacts: bool) -> Vec<i64> {
    let client = &client.with_namespace(format!("{isolation:?}/{changed}/{compacts}/"));
    let sums = &std::cell::RefCell::new(Vec::new());
    let is_first = &std::cell::Cell::new(true);
    let run = client.stm().isolation(isolation).run(|stm| async move {
        let a = number(&stm, "a").await?;
        if is_first.replace(false) {
            let revision = client.put(changed, "1").await?.header.unwrap().revision;
            if compacts {
                client
                    .call(CompactionRequest {
                        revision,
                        physical: false,
                    })
                    .await?;
            }
        }
        assert_eq!(number(&stm, "a").await?, a);
        let sum = a + number(&stm, "b").await?;
        sums.borrow_mut().push(sum);
        stm.put("c", sum.to_string());
        Ok::<_, Error>(sum)
    });
    let (sum, _) = run.await.unwrap();
    assert_eq!(client.get("c").await.unwrap().kvs[0].value, sum.to_string());
    sums.take()
}

async fn writes_are_buffered_and_atomic(client: &Client) {
    let revision = client.put("old", "value").await.unwrap().header.unwrap().revision;
    let lease = client
        .call(ringd_client::proto::LeaseGrantRequest { ttl: 600, id: 7 })
        .await
        .unwrap()
        .id;
    for aborts in [true, false] {
        let run = client.stm().prefetch(["old", "new"]).run(|stm| async move {
            stm.put("new", "replaced");
            stm.put_with_lease("new", stm.get("old").await?.unwrap_or_default(), lease);
            stm.delete("old");
            assert_eq!(
                (stm.get("old").await?, stm.get("new").await?),
                (None, Some("value".into()))
            );
            assert_eq!((stm.revision("old").await?, stm.revision("new").await?), (revision, 0));
            if aborts {
                Err(Error::Config("aborted".into()))
            } else {
                Ok(())
            }
        });
        let committed = run.await.ok().map(|((), response)| response.header.unwrap().revision);
        assert_eq!(committed, (!aborts).then_some(revision + 1));
    }
    let left = client.get(RangeRequest::range("new", "p")).await.unwrap().kvs;
    assert_eq!((left.len(), left[0].lease), (1, lease));
}

#[test]
fn each_isolation_level_reruns_after_its_own_conflicts() {
    let cases: [(&str, bool, [&[i64]; 4]); 5] = [
        ("a", false, [&[0, 1], &[0, 1], &[0, 1], &[0]]),
        ("b", false, [&[0, 1], &[0, 1], &[1], &[1]]),
        ("c", false, [&[0, 0], &[0], &[0], &[0]]),
        ("other", false, [&[0], &[0], &[0], &[0]]),
        ("a", true, [&[1], &[1], &[0, 1], &[0]]),
    ];
    on_every_program(&[], async |client, _| {
        for (changed, compacts, expected) in cases {
            for (isolation, expected) in LEVELS.into_iter().zip(expected) {
                let sums = sums_with_change(client, isolation, changed, compacts).await;
                assert_eq!(sums, expected, "{isolation:?} {changed} {compacts}");
            }
        }
        writes_are_buffered_and_atomic(client).await;
    });
}

async fn transfer_repeatedly(client: Client, isolation: Isolation) {
    for _ in 0..20 {
        let run = client.stm().isolation(isolation).run(move |stm| async move {
            let from = number(&stm, "from").await?;
            let to = number(&stm, "to").await?;
            assert!(from + to == 0 || isolation == Isolation::RepeatableReads);
            stm.put("from", (from - 1).to_string());
            stm.put("to", (to + 1).to_string());
            Ok::<_, Error>(())
        });
        run.await.unwrap();
    }
}

#[test]
fn concurrent_transfers_through_all_members_lose_nothing() {
    let cluster = Cluster::start(&[Program::Ringd, Program::Reference, Program::Ringd]);
    block_on(async {
        let client = builder(cluster.addresses()).connect().await.unwrap();
        let tasks = LEVELS[..3]
            .iter()
            .map(|isolation| tokio::spawn(transfer_repeatedly(client.clone(), *isolation)));
        futures::future::try_join_all(tasks).await.unwrap();
        assert_eq!(client.get("from").await.unwrap().kvs[0].value, "-60");
        assert_eq!(client.get("to").await.unwrap().kvs[0].value, "60");
    });
}
