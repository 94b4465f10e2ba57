//! A cluster that etcdctl 3.4 once restored. That version keeps the old cluster's `members` and `members_removed`, and
//! a restored member can get the ID of one that was removed from it.

use super::{count_keys, member_path, put_keys, restart_as, restored_by_etcdutl};
use ringd_proto::etcdserverpb as pb;
use ringd_storage::bbolt::{self, FileSizingPass, ValueOrBucket, Writer};
use std::collections::BTreeMap;
use std::fs;
use support::grpc::Channel;
use support::server::{Program, Server};
use support::{block_on, etcd, wait};

type Buckets = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Vec<u8>>>;

fn read_database(mut bytes: &[u8]) -> Buckets {
    let file = bbolt::File::open(&mut bytes, "db").expect("a database");
    let (mut names, mut buckets) = (file.cursor(&file.root()), Buckets::new());
    while let Some(element) = names.next(&mut bytes).expect("a bucket") {
        let ValueOrBucket::Bucket(bucket) = element.content else {
            continue;
        };
        let (rows, mut cursor) = (buckets.entry(element.key.to_vec()).or_default(), file.cursor(&bucket));
        while let Some(row) = cursor.next(&mut bytes).expect("a row") {
            if let ValueOrBucket::Value(value) = row.content {
                rows.insert(row.key.to_vec(), value.to_vec());
            }
        }
    }
    buckets
}

fn write_database(buckets: &Buckets) -> Vec<u8> {
    let mut sizing = FileSizingPass::new();
    for (name, rows) in buckets {
        sizing.bucket(name).expect("a bucket");
        (rows.iter()).for_each(|(key, value)| sizing.put(key, value.len()).expect("a row"));
    }
    let mut writer = Writer::new(sizing.finish());
    for (name, rows) in buckets {
        writer.bucket(name).expect("a bucket");
        (rows.iter()).for_each(|(key, value)| writer.put(key, value).expect("a row"));
    }
    writer.finish().expect("a database")
}

/// A running etcd 3.5 with 20 keys. Its database marks it as removed, and lists a member of the old cluster, which has
/// the peer URL of `absent`.
fn restored_by_3_4(absent: &Server) -> Server {
    let mut server = restored_by_etcdutl(Program::Etcd351, "etcd-3.5.1/etcdutl");
    let path = member_path(&server, "snap/db");
    let mut buckets = read_database(&fs::read(&path).expect("a database"));
    let members = buckets.entry(b"members".to_vec()).or_default();
    let (own_id, _) = members.pop_first().expect("the restored member");
    let old = format!(r#"{{"id":1,"peerURLs":["{}"],"name":"old"}}"#, absent.peer_url());
    members.insert(b"1".to_vec(), old.into_bytes());
    let removed = buckets.entry(b"members_removed".to_vec()).or_default();
    removed.insert(own_id, b"removed".to_vec());
    fs::write(&path, write_database(&buckets)).expect("a database");
    restart_as(&mut server, Program::Etcd351);
    server
}

fn members(server: &Server) -> Vec<pb::Member> {
    server.with_channel(async |channel| {
        let listed = channel.call(etcd::MEMBER_LIST, &pb::MemberListRequest::default()).await;
        let listed: pb::MemberListResponse = listed.expect("a member list");
        listed.members
    })
}

#[test]
fn live_member_in_members_removed_stays_after_an_import() {
    let absent = Server::prepare(Program::Ringd, &[]);
    let mut server = restored_by_3_4(&absent);
    let wanted = members(&server);
    server.stop();
    restart_as(&mut server, Program::Ringd);
    put_keys(&server, 20..21, 100);
    assert_eq!((members(&server), count_keys(&server)), (wanted, 21));
}

/// The log of a restored member starts after a snapshot, so a new member gets the database.
#[test]
fn live_member_in_members_removed_stays_in_a_snapshot_from_the_leader() {
    let [absent, mut joiner] = [(); 2].map(|()| Server::prepare(Program::Ringd, &[]));
    let leader = restored_by_3_4(&absent);
    let channel = async || Channel::connect(&leader.address()).await;
    let add = etcd::add_member(joiner.peer_url(), true);
    let added = block_on(async {
        channel()
            .await
            .expect("a connection")
            .call(etcd::MEMBER_ADD, &add)
            .await
    });
    let added: pb::MemberAddResponse = added.expect("a learner");
    joiner.set_initial_cluster(
        "joiner",
        format!("{}={},joiner={}", leader.name(), leader.peer_url(), joiner.peer_url()),
        true,
    );
    joiner.set_overrides(&["--log-level=info".to_string()]);
    joiner.spawn().expect("ringd starts");
    block_on(async {
        let channel = channel().await.expect("a connection");
        let promote = pb::MemberPromoteRequest {
            id: added.member.expect("a member").id,
        };
        wait::until_async("the learner catches up", async || {
            joiner.log().contains("applied snapshot")
                && channel.call::<()>(etcd::MEMBER_PROMOTE, &promote).await.is_ok()
        })
        .await;
    });
    joiner.wait_until_healthy().expect("ringd serves");
    put_keys(&joiner, 20..21, 100);
    assert_eq!(count_keys(&joiner), 21);
    let roles = |server| {
        Vec::from_iter(
            members(server)
                .into_iter()
                .map(|it| (it.id, it.peer_ur_ls, it.is_learner)),
        )
    };
    assert_eq!(roles(&joiner), roles(&leader));
    assert_eq!(members(&joiner).len(), 2);
}
