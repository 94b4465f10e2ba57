//! The examples of `docs/reference/client.md`, word for word.

use super::{PROGRAMS, start};
use ringd_client::proto::{PutRequest, RangeRequest, TxnRequest, WatchCreateRequest};
use ringd_client::{Client, TlsOptions};
use std::time::Duration;

use std::fs;
use std::path::Path;
use support::block_on;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};

async fn examples(endpoints: [String; 1], directory: &Path) -> ringd_client::Result<()> {
    let tls = TlsOptions::new()
        .ca_file(directory.join("ca.crt"))
        .identity_files(directory.join("client.crt"), directory.join("client.key"));
    let client = Client::builder(endpoints).tls(tls).connect().await?;
    client.put("config/colour", "blue").await?;

    let listed = client.get(RangeRequest::prefix("config/")).await?;
    let changes = WatchCreateRequest {
        start_revision: listed.revision() + 1,
        ..WatchCreateRequest::prefix("config/")
    };
    client.put("config/colour", "green").await?;

    let mut watcher = client.watch(changes).await?;
    let response = watcher.next().await.expect("a watch ends only after an error")?;
    assert_eq!(response.events[0].kv.as_ref().unwrap().value, "green");

    let lease = client.grant_lease(Duration::from_secs(60)).await?.id;
    let renewals = client.keep_alive(lease).await?;
    let registration = PutRequest::new("services/api/1", "10.0.0.7:80").with_lease(lease);
    client.call(registration).await?;

    drop(renewals);
    client.revoke_lease(lease).await?;
    assert!(client.get("services/api/1").await?.kvs.is_empty());

    let session = client.session(Duration::from_secs(60)).await?;
    let guard = session.lock("locks/report").await?;
    let write = PutRequest::new("report", "done");
    let guarded = TxnRequest::new().when(guard.is_owner()).then(write);
    assert!(client.txn(guarded).await?.succeeded);
    guard.unlock().await?;
    session.close().await?;
    Ok(())
}

#[test]
fn examples_work_on_every_server() {
    let authority = CertificateAuthority::new("ca");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let user = authority.certify("user");
    let directory = support::TestDirectory::create().unwrap();
    for (name, pem) in [
        ("ca.crt", authority.pem()),
        ("client.crt", user.certificate.pem()),
        ("client.key", user.key.serialize_pem()),
    ] {
        fs::write(directory.path().join(name), pem).unwrap();
    }
    for program in PROGRAMS {
        let server = start(program, &as_args(&files.for_clients()));
        block_on(examples([server.address()], directory.path())).unwrap();
    }
}

#[test]
fn every_example_of_the_page_is_in_this_file() {
    let lines = |text: &'static str| Vec::from_iter(text.lines().map(str::trim));
    let source = lines(include_str!("manual.rs"));
    let blocks = include_str!("../../../../docs/reference/client.md")
        .split("```rust\n")
        .skip(1);
    let examples = Vec::from_iter(blocks.map(|block| lines(block.split("```").next().unwrap())));
    assert_eq!(examples.len(), 5);
    for example in examples {
        assert!(
            source.windows(example.len()).any(|found| found == example),
            "{example:#?}"
        );
    }
}
