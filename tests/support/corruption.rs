//! Stores values that a member can read only from its page file, and corrupts them there.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use ringd_proto::etcdserverpb as pb;

use super::grpc::Channel;
use super::server::Server;
use super::{etcd, incompressible, wait};

/// With this budget, only a few MiB of values stay in memory.
pub const SMALL_BUDGET: &str = "--memory-budget=64MiB";
/// The number of keys that `fill` writes.
pub const KEYS: usize = 240;
/// A key that the first checkpoint writes near the start of the file, where the resident set's sweep begins. A later
/// value may be moved into a hole. That leaves a stale copy in the file, and a page in memory behind the sweep.
pub const KEY_ON_DISK: usize = 10;
/// The length of their values.
pub const VALUE_BYTES: usize = 100_000;

/// Writes the keys `0`, `1` and so on.
pub async fn fill(server: &Server) {
    let channel = server.channel().await;
    for key in 0..KEYS {
        channel.put(key.to_string(), incompressible(key, VALUE_BYTES)).await;
    }
}

/// A transaction that apply can decide only with the value of `key`.
pub fn compare_value(key: usize) -> pb::TxnRequest {
    let compare = pb::Compare {
        key: key.to_string().into(),
        target: pb::compare::CompareTarget::Value as i32,
        target_union: Some(pb::compare::TargetUnion::Value(incompressible(key, VALUE_BYTES).into())),
        ..Default::default()
    };
    let put = pb::request_op::Request::RequestPut(etcd::put("compared", "equal"));
    pb::TxnRequest {
        compare: vec![compare],
        success: vec![etcd::operation(put)],
        failure: Vec::new(),
    }
}

/// Flips a bit in each copy of the value of `key`, once a checkpoint has written it. If a later one has moved it,
/// nothing shows which copy is in use.
pub async fn flip_bit(server: &Server, key: usize) {
    let path = server.page_file();
    for offset in offsets_of_value(server, key).await {
        flip_bit_at(&path, offset);
    }
}

/// Some bytes from the middle of the value of `key`, once a checkpoint has written it.
pub async fn part_of_value(server: &Server, key: usize) -> Vec<u8> {
    offsets_of_value(server, key).await;
    incompressible(key, VALUE_BYTES)[VALUE_BYTES / 2..][..16].to_vec()
}

/// An offset within each copy of the value of `key` in the page file, once a checkpoint has written it.
async fn offsets_of_value(server: &Server, key: usize) -> Vec<u64> {
    if key == KEY_ON_DISK && server.is_started() {
        wait::until_async("the value has left the memory", async || has_left_memory(server)).await;
    }
    let path = server.page_file();
    let value = incompressible(key, VALUE_BYTES);
    wait::until_async("the value is in the page file", async || {
        let bytes = fs::read(&path).expect("the page file");
        let blocks = (0..bytes.len().saturating_sub(16)).step_by(VALUE_BYTES / 2);
        let found = blocks.filter(|at| is_part_of(&bytes[*at..at + 16], &value));
        let mut offsets = Vec::from_iter(found.map(|at| at as u64));
        offsets.dedup_by(|next, kept| *next - *kept < VALUE_BYTES as u64);
        (!offsets.is_empty()).then_some(offsets)
    })
    .await
}

/// Whether `KEY_ON_DISK` has left both the event window and the resident set. A follower may still be applying the
/// writes of `fill`, and checkpoints may still be storing them, which is what evicts the older values.
pub fn has_left_memory(server: &Server) -> bool {
    let metrics = server.metrics();
    let gauge = |name: &str| {
        let value = |line: &str| line.strip_prefix(name)?.trim_start().parse::<f64>().ok();
        metrics.lines().find_map(value).expect("a gauge") as usize
    };
    let used = |share: &str| gauge(&format!(r#"ringd_memory_used_bytes{{core="log",share="{share}"}}"#));
    let newer_bytes = (KEYS - KEY_ON_DISK - 1) * VALUE_BYTES;
    gauge("etcd_debugging_mvcc_keys_total") >= KEYS && used("window") + used("resident-pages") < newer_bytes
}

/// Flips one bit of a file.
pub fn flip_bit_at(path: &Path, offset: u64) {
    let file = fs::File::options().read(true).write(true).open(path).expect("a file");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("a read");
    file.write_all_at(&[byte[0] ^ 1], offset).expect("a write");
    file.sync_all().expect("a sync");
}

pub(crate) fn is_part_of(part: &[u8], whole: &[u8]) -> bool {
    // SAFETY: both pointers are valid for their lengths. A search in Rust would take seconds without optimization.
    !unsafe { libc::memmem(whole.as_ptr().cast(), whole.len(), part.as_ptr().cast(), part.len()) }.is_null()
}

/// The IDs of the members that have a CORRUPT alarm in the replicated state; `None` if the call fails.
pub async fn alarmed(server: &Server) -> Option<Vec<u64>> {
    let channel = Channel::connect(&server.address()).await.ok()?;
    let list = pb::AlarmRequest {
        alarm: pb::AlarmType::Corrupt as i32,
        ..Default::default()
    };
    let listed: pb::AlarmResponse = channel.call(etcd::ALARM, &list).await.ok()?;
    Some(listed.alarms.iter().map(|alarm| alarm.member_id).collect())
}
