//! `defrag`, online and offline: it erases what is compacted from the page file, and shrinks the file to its contents.

use crate::compression::object;
use crate::ringctl::{ringctl, text};
use ringd_proto::etcdserverpb as pb;
use support::grpc::Channel;
use support::server::{Program, Server};
use support::{block_on, etcd, incompressible};

/// Deletes the keys with these prefixes, and compacts at the last deletion, whose tombstones therefore stay.
async fn delete_and_compact(channel: &Channel, prefixes: &[&str]) {
    let mut revision = 0;
    for prefix in prefixes {
        let deleted = channel.delete(&etcd::delete_prefix(prefix)).await;
        revision = deleted.header.expect("a header").revision;
    }
    channel.compact(revision, true).await;
}

fn defragment(server: &mut Server, is_online: bool) {
    if is_online {
        block_on(async { server.channel().await.defragment().await });
    } else {
        assert!(server.stop().success());
        ringctl(&["defrag", "--data-dir", text(&server.data_directory())]);
    }
}

/// How often the page file has one of `texts`. LZ4 keeps them whole, since they are random.
fn occurrences(server: &Server, texts: &[Vec<u8>]) -> usize {
    let file = std::fs::read(server.page_file()).expect("the page file");
    let pages: Vec<&[u8]> = file.chunks(8192).filter(|page| **page != [0; 8192]).collect();
    let windows: std::collections::HashSet<&[u8]> = texts.iter().map(Vec::as_slice).collect();
    let file = pages.concat();
    (file
        .windows(texts[0].len())
        .filter(|window| window[0] == b'#' && windows.contains(window)))
    .count()
}

fn erases_what_is_compacted(is_online: bool) {
    let mut server = Server::start(Program::Ringd, &["--unsafe-no-fsync", "--memory-budget=64MiB"]);
    let secret = |number: usize| [b"#".to_vec(), incompressible(("secret", number), 15)].concat();
    let with_secret = |mut value: Vec<u8>, number: usize| {
        let middle = value.len() / 2;
        value[middle + 20..][..16].copy_from_slice(&secret(number));
        value
    };
    server.with_channel(async |channel| {
        for number in 0..200 {
            let (key, value) = match number % 10 {
                0 => ("gone", with_secret(incompressible(number, 1000), number / 10)),
                _ => ("kept", incompressible(number, 1000)),
            };
            channel.put(format!("/registry/secrets/{key}/{number}"), value).await;
        }
        // The first versions are superseded, but dictionaries of the later ones have samples of them.
        for number in 0..80 {
            let value = object(number, 0, 10_000);
            let value = if number < 40 {
                with_secret(value, 20 + number)
            } else {
                value
            };
            channel.put(format!("/registry/pods/web-{}", number % 40), value).await;
        }
        channel.put("large", with_secret(incompressible(0, 300_000), 60)).await;
    });
    assert!(server.stop().success());
    let secrets: Vec<_> = (0..=60).map(secret).collect();
    assert!(occurrences(&server, &secrets) > 50);
    server.restart();
    block_on(async { delete_and_compact(&server.channel().await, &["/registry/secrets/gone/", "large"]).await });
    let wanted = server.hash(0).0;
    defragment(&mut server, is_online);
    assert_eq!(occurrences(&server, &secrets), 0);
    if is_online {
        assert_eq!(server.hash(0).0, wanted);
        server.kill();
    }
    ringctl(&["verify", "--data-dir", text(&server.data_directory())]);
    server.restart();
    assert_eq!(server.hash(0).0, wanted);
}

#[test]
fn online_defrag_erases_what_is_compacted() {
    erases_what_is_compacted(true);
}

#[test]
fn offline_defrag_erases_what_is_compacted() {
    erases_what_is_compacted(false);
}

/// The request timeout is 5.7 seconds here. It must not end a defragmentation, which can take much longer.
#[test]
fn defrag_waits_for_a_backup_beyond_the_request_timeout() {
    let flags = ["--unsafe-no-fsync", "--heartbeat-interval=10", "--election-timeout=100"];
    let server = Server::start(Program::Ringd, &flags);
    server.with_channel(async |channel| {
        for number in 0..12 {
            channel
                .put(format!("large/{number}"), incompressible(number, 1_000_000))
                .await;
        }
        let slow = Channel::connect_with_windows(&server.address(), 65_535, 65_535).await;
        let slow = slow.expect("a connection");
        let mut backup = (slow.stream("/etcdserverpb.Maintenance/Snapshot", &[]).await).expect("a stream");
        backup.send(&pb::SnapshotRequest {}).expect("a request");
        backup.finish_sending().expect("an open stream");
        backup.next_piece().await.expect("the start of the backup");
        let request = pb::DefragmentRequest {};
        let mut call = std::pin::pin!(channel.call::<pb::DefragmentResponse>(etcd::DEFRAGMENT, &request));
        let early = tokio::time::timeout(std::time::Duration::from_secs(8), &mut call).await;
        assert!(early.is_err(), "{early:?}");
        channel.put("meanwhile", "").await;
        backup.cancel();
        call.await.expect("a defragmentation");
    });
}

fn frees_the_quota(is_online: bool) {
    let flags = [
        "--unsafe-no-fsync",
        "--memory-budget=64MiB",
        "--quota-backend-bytes=31457280",
    ];
    let mut server = Server::start(Program::Ringd, &flags);
    server.with_channel(async |channel| {
        for number in 0..480 {
            let key = format!("small/{}/{number}", number % 2);
            channel.put(key, incompressible(number, 40_000)).await;
        }
        let mut number = 0;
        while channel
            .try_put(format!("large/{number}"), incompressible(number, 1_000_000))
            .await
            .is_ok()
        {
            number += 1;
        }
        delete_and_compact(&channel, &["small/0/"]).await;
        let disarm = etcd::disarm(
            channel.status().await.header.expect("a header").member_id,
            pb::AlarmType::Nospace,
        );
        channel.alarm(&disarm).await;
    });
    defragment(&mut server, is_online);
    if !is_online {
        let page_file = std::fs::metadata(server.page_file());
        let length = page_file.expect("the page file").len();
        assert!(length < 23 << 20, "{length}");
        server.restart();
    }
    server.with_channel(async |channel| {
        let status = channel.status().await;
        assert!(status.db_size <= status.db_size_in_use * 11 / 10, "{status:?}");
        for number in 0..4 {
            channel.put("more", incompressible(number, 1_000_000)).await;
        }
    });
}

#[test]
fn online_defrag_closes_holes_that_are_shorter_than_the_last_values() {
    frees_the_quota(true);
}

#[test]
fn offline_defrag_closes_holes_that_are_shorter_than_the_last_values() {
    frees_the_quota(false);
}
