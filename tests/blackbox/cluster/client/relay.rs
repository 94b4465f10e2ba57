//! A TCP relay between a client and a server that can delay responses, or break a connection in the middle of one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

pub struct TruncatingProxy {
    pub address: String,
    /// The response bytes that are still forwarded before the relay closes the connection.
    budget: AtomicUsize,
    delay_ms: AtomicUsize,
    accepted: AtomicUsize,
    open: AtomicUsize,
}

impl TruncatingProxy {
    /// Starts a relay to `server`, which runs until the runtime is dropped.
    pub async fn to(server: String) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let relay = Arc::new(Self {
            address,
            budget: usize::MAX.into(),
            delay_ms: 0.into(),
            accepted: 0.into(),
            open: 0.into(),
        });
        let shared = relay.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(
                    shared
                        .clone()
                        .forward(client, TcpStream::connect(&server).await.unwrap()),
                );
            }
        });
        relay
    }

    /// Closes the connection once, as soon as the server sends more than this many further bytes.
    pub fn cut_after(&self, bytes: usize) {
        self.budget.store(bytes, SeqCst);
    }

    pub fn delay_responses(&self, milliseconds: usize) {
        self.delay_ms.store(milliseconds, SeqCst);
    }

    pub fn accepted(&self) -> usize {
        self.accepted.load(SeqCst)
    }

    pub fn open(&self) -> usize {
        self.open.load(SeqCst)
    }

    async fn forward(self: Arc<Self>, mut client: TcpStream, mut server: TcpStream) {
        self.accepted.fetch_add(1, SeqCst);
        self.open.fetch_add(1, SeqCst);
        let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
        let responses = async {
            let mut buffer = vec![0; 16 * 1024];
            while let Ok(length @ 1..) = from_server.read(&mut buffer).await {
                if let delay @ 1.. = self.delay_ms.load(SeqCst) {
                    tokio::time::sleep(std::time::Duration::from_millis(delay as u64)).await;
                }
                let remaining = self.budget.load(SeqCst).checked_sub(length);
                self.cut_after(remaining.unwrap_or(usize::MAX));
                if remaining.is_none() || to_client.write_all(&buffer[..length]).await.is_err() {
                    break;
                }
            }
        };
        tokio::select! {
            _ = tokio::io::copy(&mut from_client, &mut to_server) => {}
            () = responses => {}
        }
        self.open.fetch_sub(1, SeqCst);
    }
}
