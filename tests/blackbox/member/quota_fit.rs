//! Data that fits etcd's quota fits ringd's.

use ringd_proto::etcdserverpb::request_op::Request;
use support::conversion::switch_to_ringd;
use support::server::{Program, Server};
use support::{etcd, incompressible};

fn fill(server: &Server, keys: usize, value_bytes: usize) {
    let put = |key| Request::RequestPut(etcd::put(format!("{key:08}"), incompressible(key, value_bytes)));
    server.with_channel(async |channel| {
        for first in (0..keys).step_by(25) {
            channel.txn(&etcd::txn((first..first + 25).map(put))).await;
        }
    });
}

/// The large values leave much of their last page unused.
#[test]
fn data_that_nearly_fills_the_quota_in_etcd_is_imported_and_written_without_nospace() {
    for (keys, value_bytes) in [(20_000, 0), (400, 12_400), (300, 16_500), (200, 33_000)] {
        let mut imported = Server::start(Program::Reference, &["--unsafe-no-fsync"]);
        fill(&imported, keys, value_bytes);
        let size = imported.with_channel(async |channel| {
            channel.defragment().await;
            channel.status().await.db_size
        });
        let quota_bytes = size + size / 20;
        let quota = format!("--quota-backend-bytes={quota_bytes}");
        imported.stop();
        imported.set_arguments(&[&quota]);
        switch_to_ringd(&mut imported);
        imported.restart();
        imported.put("more", "");

        let written = Server::start(Program::Ringd, &[&quota, "--unsafe-no-fsync"]);
        fill(&written, keys, value_bytes);
        written.with_channel(async |channel| {
            channel.defragment().await;
            channel.put("more", "").await;
            let mut excess = Ok(Default::default());
            for number in 0..=(quota_bytes as usize - keys * (8 + value_bytes)) / 100_000 {
                excess = channel.try_put("excess", incompressible(number, 100_000)).await;
            }
            assert!(excess.is_err_and(|status| status.message.contains("database space exceeded")));
        });
    }
}
