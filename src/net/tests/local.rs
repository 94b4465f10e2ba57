//! Calls that the server's own tasks make, here for clients of HTTP/1.1.

use super::*;
use crate::http::HeaderList;
use crate::net::{LocalCall, LocalClient, LocalEvent, ParentRequest};

/// How much of an endless answer is taken.
const TAKEN: usize = 4 << 20;

/// Has a conversation of messages, and answers with what was said.
pub async fn converse(connections: Connections<Echo>, exchange: Exchange) {
    let client = LocalClient::new(connections.clone(), ParentRequest::Exchange(exchange), Vec::new());
    let said: String = client.unary(("echo", "Later"), &"unary".to_string()).await.unwrap();
    let mut said = vec![said];
    let mut stream = client.stream::<String>(("echo", "Unary")).unwrap();
    for text in ["one", "", "two"] {
        stream.send(&text.to_string()).await;
        said.push(stream.next().await.unwrap().unwrap());
    }
    let refused = client.unary::<String>(("echo", "Nothing"), &0u32).await;
    said.push(refused.unwrap_err().message.to_string());
    connections.with(|_, net| net.respond(exchange, 200, &[], said.join(",").as_bytes()).unwrap());
}

/// Calls `path` with `message`, and answers with what comes of it: the status' number, the messages' lengths, the
/// bytes.
pub async fn forward(connections: Connections<Echo>, exchange: Exchange, path: String, message: Vec<u8>) {
    let headers = HeaderList::of([(":path", path.as_bytes())]);
    let timeout = (path == "/echo/Silent" && !message.is_empty()).then_some(Duration::from_millis(100));
    let mut call = LocalCall::begin(&connections, ParentRequest::Exchange(exchange), &headers, timeout).unwrap();
    call.send(message.into(), true).await;
    if path == "/echo/Endless" {
        // Nothing is taken for a while.
        sleep(Duration::from_millis(200)).await;
    }
    let (mut lengths, mut bytes) = (Vec::new(), Vec::new());
    let code = loop {
        match call.next().await {
            LocalEvent::Message(length) => lengths.push(length.to_string()),
            LocalEvent::Part(part) => bytes.extend_from_slice(&part),
            LocalEvent::End(status) => break status.code.digits(),
        }
        if bytes.len() >= TAKEN {
            bytes.clear();
            lengths.clear();
            break "taken";
        }
    };
    drop(call);
    let fields = [("X-Code", code), ("X-Lengths", &lengths.join("+"))];
    // Its client may be gone.
    let _ = connections.with(|_, net| net.respond(exchange, 200, &fields, &bytes));
}

fn call(server: &Server, path: &str, message: &str) -> TcpStream {
    let mut socket = TcpStream::connect(server.address).unwrap();
    socket.set_read_timeout(Some(BOUND)).unwrap();
    let length = message.len();
    let request = format!(
        "POST /call{path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{message}"
    );
    socket.write_all(request.as_bytes()).unwrap();
    socket
}

fn answer(server: &Server, path: &str, message: &str) -> String {
    let mut answer = String::new();
    call(server, path, message).read_to_string(&mut answer).unwrap();
    answer
}

fn wait_until(mut is_so: impl FnMut() -> bool) {
    let until = Instant::now() + BOUND;
    while !is_so() {
        assert!(Instant::now() < until);
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn tasks_make_calls_as_clients_do() {
    let server = Server::start(options());
    for path in ["/echo/Unary", "/echo/Later"] {
        let answer = answer(&server, path, "hello");
        assert!(answer.contains("X-Code: 0\r\nX-Lengths: 5\r\n"), "{answer}");
        assert!(answer.ends_with("\r\n\r\nhello"), "{answer}");
    }
    assert!(answer(&server, "/echo/Nothing", "").contains("X-Code: 12\r\n"));
    assert!(answer(&server, "/echo/Silent", "for a time").contains("X-Code: 4\r\n"));
    assert_eq!(server.seen.cancelled.load(Ordering::Relaxed), 1);
    server.stop();
}

#[test]
fn messages_go_back_and_forth() {
    let server = Server::start(options());
    let answer = answer(&server, "/converse", "");
    assert!(answer.ends_with("\r\n\r\nunary,one,,two,no such method"), "{answer}");
    server.stop();
}

#[test]
fn what_a_task_does_not_take_is_not_made() {
    let server = Server::start(options());
    assert!(answer(&server, "/echo/Endless", "").contains("X-Code: taken\r\n"));
    let made = server.seen.endless_bytes.load(Ordering::Relaxed);
    assert!(
        (TAKEN..TAKEN + limits::HTTP_STREAM_QUEUE_BYTES + 2 * CHUNK).contains(&made),
        "{made}"
    );
    // A task that lets go of its call cancels it.
    wait_until(|| server.seen.cancelled.load(Ordering::Relaxed) == 1);
    server.stop();
}

#[test]
fn a_call_ends_with_whom_it_is_for() {
    let server = Server::start(options());
    let client = call(&server, "/echo/Silent", "");
    wait_until(|| server.seen.started.load(Ordering::Relaxed) == 1);
    assert_eq!(server.seen.cancelled.load(Ordering::Relaxed), 0);
    drop(client);
    wait_until(|| server.seen.cancelled.load(Ordering::Relaxed) == 1);
    server.stop();
}
