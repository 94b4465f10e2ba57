//! A replicator's changes take memory in proportion to their bytes, however small their elements are.

use bytes::Bytes;
use prost::Message;
use ringd_proto::ringdpb::standby_change_request::Action;
use ringd_proto::ringdpb::{
    ReplicatedChanges, ReplicatedRecord, StandbyAppendRequest, StandbyChangeRequest, StandbyChangeResponse,
};
use support::server::{Program, Server};

const CHANGES_BYTES: usize = 6 << 20;
const PART_BYTES: usize = 1 << 20;
/// The log, the stored parts, their joined copy and a checkpoint each hold the bytes.
const GROWTH_MAX: u64 = 16 * CHANGES_BYTES as u64;

fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encoding::bytes::encode(number, &content.to_vec(), &mut encoded);
    encoded
}

fn filled_with(number: u32, content: &[u8]) -> Vec<u8> {
    let element = field(number, content);
    element.repeat(CHANGES_BYTES / element.len())
}

/// Applies `changes` on a new standby cluster, and again from its log. `problem` is why they are refused, if they are.
fn check(changes: &[u8], problem: Option<&str>) {
    // The request timeout follows the election timeout, and must suffice on a busy machine.
    let mut server = Server::start(Program::Ringd, &["--cores=1", "--election-timeout=30000"]);
    let before = server.usage().peak_resident_bytes;
    let refusal = server.with_channel(async |channel| {
        let follow = StandbyChangeRequest {
            action: Action::Follow.into(),
            cluster_id: 1,
            ..Default::default()
        };
        let followed = channel
            .call::<StandbyChangeResponse>("/ringdpb.Admin/StandbyChange", &follow)
            .await;
        let epoch = followed.expect("a standby cluster").epoch;
        for (sequence, part) in (1..).zip(changes.chunks(PART_BYTES).chain([&[][..]])) {
            let append = StandbyAppendRequest {
                epoch,
                sequence,
                changes: Bytes::copy_from_slice(part),
                is_partial: !part.is_empty(),
                ..Default::default()
            };
            if let Err(status) = channel.call::<()>("/ringdpb.Admin/StandbyAppend", &append).await {
                return Some(status.message);
            }
        }
        None
    });
    assert_eq!(
        refusal,
        problem.map(|problem| format!("invalid standby request: {problem}"))
    );
    let applied = server.usage().peak_resident_bytes;
    server.kill_and_restart();
    let growth = [applied, server.usage().peak_resident_bytes].map(|peak| peak.saturating_sub(before));
    assert!(growth.iter().all(|growth| *growth < GROWTH_MAX), "{growth:?}");
}

#[test]
fn empty_records_take_little_memory() {
    check(&filled_with(1, b""), Some("a record is out of order"));
}

#[test]
fn valid_records_are_verified_in_little_memory() {
    let deletions = (0..CHANGES_BYTES as u32 / 13).map(|sub| ReplicatedRecord {
        key: Bytes::copy_from_slice(&sub.to_be_bytes()[1..]),
        main: 2,
        sub,
        ..Default::default()
    });
    let changes = ReplicatedChanges {
        records: deletions.chain([ReplicatedRecord::default()]).collect(),
        revision: 2,
        ..Default::default()
    };
    check(&changes.encode_to_vec(), Some("a record is out of order"));
}

#[test]
fn tiny_leases_and_empty_sets_of_accounts_take_little_memory() {
    check(&filled_with(3, &[0x08, 1]), None);
    check(&filled_with(4, b""), None);
}

#[test]
fn repeated_users_take_little_memory() {
    check(&field(4, &filled_with(3, &field(1, b"a"))), None);
}

#[test]
fn empty_permissions_take_little_memory() {
    let role = [field(1, b"a"), filled_with(2, b"")].concat();
    check(&field(4, &field(4, &role)), None);
}
