//! JSON request streams over HTTP/2 whose client leaves the body open.

use bytes::Bytes;
use h2::{RecvStream, SendStream};
use serde_json::Value;
use std::time::Duration;
use support::block_on;
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::grpc::Channel;
use support::server::{Program, Server};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A call whose body stays open.
struct OpenPost {
    body: SendStream<Bytes>,
    response: RecvStream,
    received: Vec<u8>,
}

impl OpenPost {
    async fn begin(channel: &Channel, path: &str, first: &'static str) -> OpenPost {
        let (response, mut body) = channel.post(path, &[]).await.expect("a request");
        body.send_data(first.into(), false).expect("a request");
        let response = timeout(TIMEOUT, response).await.expect("in time").expect("a response");
        assert_eq!(response.status(), 200);
        OpenPost {
            body,
            response: response.into_body(),
            received: Vec::new(),
        }
    }

    fn send(&mut self, text: impl Into<Bytes>, is_last: bool) {
        self.body.send_data(text.into(), is_last).expect("a request");
    }

    /// The next line of the response; `None` at its end.
    async fn line(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.received.drain(..=end).collect();
                return Some(serde_json::from_slice(&line).expect("JSON"));
            }
            let part = timeout(TIMEOUT, self.response.data()).await.expect("in time")?.ok()?;
            self.response.flow_control().release_capacity(part.len()).ok()?;
            self.received.extend_from_slice(&part);
        }
    }

    async fn result(&mut self) -> Value {
        self.line().await.expect("a line")["result"].take()
    }
}

#[test]
fn watch_and_keep_alive_respond_while_the_body_is_open() {
    let authority = CertificateAuthority::new("CA");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let server = Server::start(Program::Ringd, &as_args(&files.for_clients()));
    let client = authority.client(Some(&authority.certify("client")));
    block_on(async {
        let channel = Channel::connect_with_tls(&server.address(), &client).await;
        let channel = channel.expect("a connection");
        // The second request is cut inside a string.
        let requests = r#"{"create_request":{"key":"YQ=="}} {"create_request":{"key":"Y"#;
        let mut watch = OpenPost::begin(&channel, "/v3/watch", requests).await;
        assert_eq!(watch.result().await["created"], true);
        // More than the stream's flow control window.
        watch.send(
            format!(r#"g=="}}}}{}{{"progress_request":{{}}}}"#, " ".repeat(3 << 20)),
            false,
        );
        assert_eq!(watch.result().await["watch_id"], "1");
        assert_eq!(watch.result().await["watch_id"], "-1");
        channel.put("b", "").await;
        assert_eq!(watch.result().await["events"][0]["kv"]["key"], "Yg==");
        watch.send("{]", false);
        assert_eq!(watch.line().await.expect("an error")["error"]["code"], 3);

        channel.grant_lease(7, 600).await;
        let mut renewals = OpenPost::begin(&channel, "/v3/lease/keepalive", r#"{"ID":7}"#).await;
        assert_eq!(renewals.result().await["TTL"], "600");
        // More values at once than a whole body may have.
        renewals.send("{}".repeat(30_000), false);
        for _ in 0..30_000 {
            assert!(renewals.result().await["header"].is_object());
        }
        renewals.send(r#"{"ID":7}"#, true);
        assert_eq!(renewals.result().await["TTL"], "600");
        assert_eq!(renewals.line().await, None);
    });
}
