//! The steps that write and read keys.

use super::model::{Model, PREFIX_END, Version, expect_equal, key_number};
use super::session::{Session, window};
use super::step::{SortField, Step};
use crate::client::RpcMethod;
use crate::noise::SeededRng;
use ringd_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use ringd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use ringd_proto::etcdserverpb::{self as pb, request_op::Request, response_op::Response};
use rustc_hash::FxHashSet;
use std::cmp::Reverse;
use std::io;

/// About what a server needs for a row beside its key and value.
const ROW_OVERHEAD_BYTES: usize = 1000;

fn row_bytes(model: &Model) -> usize {
    let value = model.history.iter().flatten().next().map_or(0, |version| version.bytes);
    ROW_OVERHEAD_BYTES + model.padding.len() + value
}

fn transaction(requests: impl Iterator<Item = Request>) -> pb::TxnRequest {
    let success = requests
        .map(|request| pb::RequestOp { request: Some(request) })
        .collect();
    pb::TxnRequest {
        success,
        ..Default::default()
    }
}

pub fn put(session: &mut Session, model: &mut Model, step: &Step) -> io::Result<()> {
    if let Some(padding) = step.padding {
        model.padding = "p".repeat(padding);
    }
    let mut random = SeededRng::of(&[model.versions(0).len() as u64]);
    let mut order = Vec::from_iter(0..step.keys);
    order.sort_by_cached_key(|_| random.next());
    let mut draw = |&key: &usize| {
        (
            key,
            Version {
                revision: 0,
                seed: random.next(),
                bytes: step.bytes,
            },
        )
    };
    let batches = (0..step.times).flat_map(|_| order.chunks(step.batch));
    let batches = Vec::from_iter(batches.map(|keys| Vec::from_iter(keys.iter().map(&mut draw))));
    let revisions = write(session, model, step, &batches)?;
    model.history.resize(model.history.len().max(step.keys), Vec::new());
    for (revision, at) in revisions {
        for &(key, version) in &batches[at] {
            model.history[key].push(Version { revision, ..version });
        }
    }
    Ok(())
}

/// Returns each batch's revision and position, in the order of the revisions.
fn write(
    session: &mut Session,
    model: &Model,
    step: &Step,
    batches: &[Vec<(usize, Version)>],
) -> io::Result<Vec<(i64, usize)>> {
    let put = |&(key, version): &(usize, Version)| pb::PutRequest {
        key: model.key(key),
        value: version.value(),
        lease: model.lease_of(key),
        ..Default::default()
    };
    let guard = |&(key, _): &(usize, Version)| pb::Compare {
        key: model.key(key),
        result: CompareResult::Less.into(),
        target_union: Some(TargetUnion::Version(i64::MAX)),
        ..Default::default()
    };
    let window = window(step.batch * (ROW_OVERHEAD_BYTES + model.padding.len() + step.bytes));
    let mut revisions = Vec::new();
    if step.batch == 1 {
        session.calls(
            RpcMethod::Put,
            window,
            batches.iter().flatten().map(put),
            |at, response: pb::PutResponse| {
                revisions.push((response.header.unwrap_or_default().revision, at));
                Ok(())
            },
        )?;
    } else {
        let requests = batches.iter().map(|batch| pb::TxnRequest {
            compare: batch.iter().filter(|_| step.guarded).map(guard).collect(),
            ..transaction(batch.iter().map(put).map(Request::RequestPut))
        });
        session.calls(RpcMethod::Txn, window, requests, |at, response: pb::TxnResponse| {
            revisions.push((response.header.unwrap_or_default().revision, at));
            expect_equal("number of puts", response.responses.len(), batches[at].len())
        })?;
    }
    revisions.sort_unstable();
    for pair in revisions.windows(2) {
        expect_equal("revision", pair[1].0, pair[0].0 + 1)?;
    }
    Ok(revisions)
}

pub fn get(session: &mut Session, model: &Model, step: &Step) -> io::Result<()> {
    let live = model.live_keys();
    if live.is_empty() {
        return Err(io::Error::other("`get` needs keys"));
    }
    let choose = |at: usize| {
        let mut random = SeededRng::of(&[at as u64]);
        let key = random.pick(&live);
        let newest = model.versions(key).len();
        let age = if step.past { random.below(newest as u64) } else { 0 };
        (key, newest - age as usize)
    };
    let request = |at| {
        let (key, version) = choose(at);
        let revision = i64::from(step.past) * model.versions(key)[version - 1].revision;
        pb::RangeRequest {
            key: model.key(key),
            revision,
            ..Default::default()
        }
    };
    let check = |at, response: pb::RangeResponse| {
        let (key, version) = choose(at);
        expect_equal("number of rows", response.kvs.len(), 1)?;
        model.check(&response.kvs[0], key, version)
    };
    let window = window(step.batch * row_bytes(model));
    if step.batch == 1 {
        return session.calls(RpcMethod::Range, window, (0..step.count).map(request), check);
    }
    let batch = |at| at * step.batch..(at + 1) * step.batch;
    let requests = (0..step.count).map(|at| transaction(batch(at).map(request).map(Request::RequestRange)));
    session.calls(RpcMethod::Txn, window, requests, |at, response: pb::TxnResponse| {
        expect_equal("number of gets", response.responses.len(), step.batch)?;
        batch(at)
            .zip(response.responses)
            .try_for_each(|(at, each)| match each.response {
                Some(Response::ResponseRange(range)) => check(at, range),
                _ => Err(io::Error::other("a get has another kind of response")),
            })
    })
}

pub fn range(session: &mut Session, model: &Model, step: &Step) -> io::Result<()> {
    // Rows of equal rank may come in any order.
    let rank = |key: usize| match (step.sort, model.versions(key).last()) {
        (Some(SortField::Modified), Some(newest)) => newest.revision as u64,
        (Some(SortField::Value), Some(newest)) => newest.seed,
        _ => key as u64,
    };
    let mut live = model.live_keys();
    let mut template = pb::RangeRequest {
        range_end: PREFIX_END.into(),
        limit: step.limit.unwrap_or(0) as i64,
        count_only: step.count_only,
        ..Default::default()
    };
    if let Some(field) = step.sort {
        live.sort_by_key(|&key| Reverse(rank(key)));
        template.set_sort_order(SortOrder::Descend);
        template.set_sort_target(match field {
            SortField::Key => SortTarget::Key,
            SortField::Modified => SortTarget::Mod,
            SortField::Value => SortTarget::Value,
        });
    }
    let limit = step.limit.unwrap_or(live.len());
    let pages = if step.paged {
        live.len().div_ceil(limit.max(1))
    } else {
        1
    };
    let rest = |at: usize| &live[at % pages * limit..];
    let requests = (0..step.times * pages).map(|at| pb::RangeRequest {
        key: model.key(if step.paged { rest(at)[0] } else { 0 }),
        ..template.clone()
    });
    let rows = if step.count_only { 0 } else { limit };
    let rows_read = if step.sort.is_some() { live.len() } else { rows };
    session.calls(
        RpcMethod::Range,
        window(rows_read * row_bytes(model)),
        requests,
        |at, response: pb::RangeResponse| {
            let rest = rest(at);
            expect_equal("count", response.count, rest.len() as i64)?;
            expect_equal("number of rows", response.kvs.len(), rows.min(rest.len()))?;
            expect_equal("`more`", response.more, !step.count_only && rest.len() > rows)?;
            let mut seen = FxHashSet::default();
            for (row, &expected) in response.kvs.iter().zip(rest) {
                let key = key_number(&row.key)?;
                expect_equal("order", rank(key), rank(expected))?;
                expect_equal("repetition", seen.replace(key), None)?;
                model.check(row, key, model.versions(key).len())?;
            }
            Ok(())
        },
    )
}

pub fn delete(session: &mut Session, model: &mut Model, step: &Step) -> io::Result<()> {
    let mut doomed = model.live_keys();
    doomed.truncate(step.keys);
    let batches = Vec::from_iter(doomed.chunks(step.batch));
    let requests = batches.iter().map(|batch| pb::DeleteRangeRequest {
        key: model.key(batch[0]),
        range_end: batch[1..].last().map(|last| model.key(last + 1)).unwrap_or_default(),
        prev_kv: false,
    });
    session.calls(
        RpcMethod::DeleteRange,
        window(0),
        requests,
        |at, response: pb::DeleteRangeResponse| {
            expect_equal("number of deleted keys", response.deleted, batches[at].len() as i64)
        },
    )?;
    doomed.iter().for_each(|&key| model.history[key].clear());
    Ok(())
}

pub fn compact(session: &mut Session) -> io::Result<()> {
    let probe = pb::RangeRequest {
        key: PREFIX_END.into(),
        ..Default::default()
    };
    let response: pb::RangeResponse = session.call(RpcMethod::Range, &probe)?;
    let revision = response.header.unwrap_or_default().revision;
    session.apply(
        RpcMethod::Compact,
        [pb::CompactionRequest {
            revision,
            physical: true,
        }],
    )
}
