//! Responses that are produced on another thread.

use super::*;
use ringd_reactor::mailbox;
use std::cell::Cell;
use std::rc::Rc;

/// A request handler that forwards each gRPC call to another thread.
struct CrossThreadRelay {
    requests: mailbox::Sender<(Call, u8), 1>,
    responses: Rc<Cell<usize>>,
}

impl RequestHandler for CrossThreadRelay {
    type Head = ();
    fn head(&mut self, _: &Request<'_>, _: &ClientInfo) {}
    fn started(&mut self, _: &mut Net, _: Call, (): (), _: Option<Duration>) -> u64 {
        0
    }
    fn message(&mut self, _: &mut Net, call: Call, _: u64, message: Bytes, _: bool) {
        self.requests.push(0, (call, message[0])).unwrap();
    }
    fn half_closed(&mut self, _: &mut Net, _: Call, _: u64) {}
    fn cancelled(&mut self, _: &mut Net, _: Call, _: u64) {}
    fn writable(&mut self, _: &mut Net, _: Call, _: u64) {}
    fn iteration_end(&mut self, _: &mut Net) {
        self.requests.ring();
    }
    fn shutting_down(&mut self, _: &mut Net) {}
}

/// Makes calls on one connection; each response must be the request's byte plus one.
fn make_100_calls(address: std::net::SocketAddr) {
    let runtime = client_runtime();
    runtime.block_on(async {
        let socket = tokio::net::TcpStream::connect(address).await.unwrap();
        let (client, connection) = handshake(socket).await;
        tokio::spawn(connection);
        let mut client = client.ready().await.unwrap();
        let mut responses = Vec::new();
        for number in 0..100 {
            let (response, mut body) = client.send_request(request("/relay"), false).unwrap();
            body.send_data(framed(&[number]), true).unwrap();
            responses.push(response);
        }
        let responses = futures::future::join_all(responses.into_iter().map(read_response));
        for (number, response) in tokio::time::timeout(TIMEOUT, responses)
            .await
            .unwrap()
            .into_iter()
            .enumerate()
        {
            let (bytes, status) = response;
            assert_eq!((bytes, status.as_str()), (framed(&[number as u8 + 1]).to_vec(), "0"));
        }
    });
}

/// Responses arrive from another thread through a mailbox, addressed by `Call`.
#[test]
fn responses_from_a_mailbox_reach_their_calls() {
    let other_doorbell = Doorbell::new("other").unwrap();
    let doorbell = Doorbell::new("serve").unwrap();
    let (requests, mut taken) = mailbox::mailbox::<(Call, u8), 1>([256], &other_doorbell, &doorbell);
    let (mut responses, mut arrived) = mailbox::mailbox::<(Call, u8), 1>([256], &doorbell, &other_doorbell);
    let other = std::thread::spawn(move || {
        while !taken.is_closed() || !taken.is_empty() {
            while let Some((call, byte)) = taken.pop() {
                responses.push(0, (call, byte + 1)).unwrap();
            }
            responses.ring();
            other_doorbell.sleep_unless(None, || taken.is_closed() || !taken.is_empty());
        }
    });
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let core_options = ReactorThreadOptions {
        name: "relay".to_string(),
        ..ReactorThreadOptions::default()
    };
    let core = ServeCore::start(core_options, move || async move {
        let count = Rc::new(Cell::new(0));
        let responses = count.clone();
        let core = Connections::new(CrossThreadRelay { requests, responses }, options());
        let socket = run_blocking(move || listener.accept().unwrap().0).await;
        let socket = socket.into();
        core.accept(AcceptedConnection { socket, listener: 0 });
        let mut waiter = DoorbellWaiter::new(&doorbell);
        while count.get() < 100 {
            core.with(|relay, net| {
                while let Some((call, byte)) = arrived.pop() {
                    net.reply(call, 1, |out| out.push(byte)).unwrap();
                    relay.responses.set(relay.responses.get() + 1);
                }
            });
            waiter.wait_unless(|| count.get() == 100 || !arrived.is_empty()).await;
        }
        core.shutdown(TIMEOUT / 2).await;
    })
    .unwrap();
    make_100_calls(address);
    assert!(core.join(TIMEOUT));
    other.join().unwrap();
}
