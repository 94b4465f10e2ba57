//! Tests of the S3 client against a server on the loopback device that misbehaves.

use super::*;
use object_store::ClientConfigKey;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::{sleep, spawn};
use std::time::Duration;

const STALL: Duration = Duration::from_millis(500);

type Connection = BufReader<TcpStream>;

/// Opens a bucket on a server that passes each request to `handle`, with the length of its body.
fn bucket(handle: impl Fn(&mut Connection, usize) -> io::Result<()> + Send + Sync + 'static) -> Bucket {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let options = BucketOptions {
        endpoint: Some(format!("http://{}", listener.local_addr().unwrap())),
        ..BucketOptions::default()
    };
    let handle = Arc::new(handle);
    spawn(move || {
        for socket in listener.incoming() {
            let (mut connection, handle) = (BufReader::new(socket.unwrap()), handle.clone());
            spawn(move || {
                let lines = connection.by_ref().lines().map_while(Result::ok);
                let lengths = (lines.take_while(|line| !line.is_empty()))
                    .filter_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
                let length = lengths.sum();
                handle(&mut connection, length)
            });
        }
    });
    let client_options = transport::default_options().with_read_timeout(STALL);
    let builder = AmazonS3Builder::new().with_client_options(client_options);
    let builder = builder.with_access_key_id("id").with_secret_access_key("key");
    Bucket::open_with(builder.with_token("session-secret"), "bucket/p&q", &options).unwrap()
}

fn respond_with_headers(connection: &mut Connection, status: u16, length: usize) -> io::Result<()> {
    let headers = "ETag: \"1\"\r\nLast-Modified: Sat, 31 Jan 2026 09:30:00 GMT\r\nConnection: close";
    let socket = connection.get_mut();
    write!(
        socket,
        "HTTP/1.1 {status} -\r\n{headers}\r\nContent-Length: {length}\r\n\r\n"
    )
}

fn respond(connection: &mut Connection, status: u16, body: &str) -> io::Result<()> {
    respond_with_headers(connection, status, body.len())?;
    connection.get_mut().write_all(body.as_bytes())
}

#[tokio::test]
async fn foreign_keys_are_left_out_of_listings() {
    let object = |key| {
        let time = "<LastModified>2026-01-31T09:30:00Z</LastModified>";
        format!("<Contents><Key>p&amp;q/t/{key}</Key>{time}<Size>7</Size></Contents>")
    };
    let folder = |name| format!("<CommonPrefixes><Prefix>p&amp;q/{name}/</Prefix></CommonPrefixes>");
    let objects = ["/x", "..", "a", "b/", "", "&#x1;", "&#0;", "tab\t", "z"].map(object);
    let folders = ["", ".", "t", "new&#10;line"].map(folder);
    let listing = format!(
        "<ListBucketResult>{}{}</ListBucketResult>",
        objects.concat(),
        folders.concat()
    );
    let bucket = bucket(move |connection, _| respond(connection, 200, &listing));
    assert_eq!(bucket.folders().await.unwrap(), ["t"]);
    let expected = [("t/a".to_string(), 7), ("t/z".to_string(), 7)];
    assert_eq!(bucket.list("t").await.unwrap(), expected);
}

#[tokio::test]
async fn response_that_is_no_whole_listing_is_not_an_empty_bucket() {
    for (body, is_valid) in [
        ("<html><body>maintenance</body></html>", false),
        ("<Error><Code>InternalError</Code></Error>", false),
        (
            "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
            false,
        ),
        (
            "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>\n",
            true,
        ),
        ("<ListBucketResult/>", true),
    ] {
        let bucket = bucket(move |connection, _| respond(connection, 200, body));
        assert_eq!(bucket.folders().await.is_ok(), is_valid, "{body}");
    }
}

#[tokio::test]
async fn range_with_the_status_200_is_accepted_only_if_it_is_the_requested_one() {
    for (header, expected) in [
        ("Content-Range: bytes 2-4/9", Some("abc")),
        ("Content-Range: bytes 0-2/9", None),
        ("Accept-Ranges: none", None),
    ] {
        let bucket = bucket(move |connection, _| {
            let others = "ETag: 1\r\nLast-Modified: Sat, 31 Jan 2026 09:30:00 GMT\r\nContent-Length: 3";
            write!(
                connection.get_mut(),
                "HTTP/1.1 200 OK\r\n{header}\r\n{others}\r\n\r\nabc"
            )
        });
        let read = bucket.read("a", Some(2..5)).await;
        assert_eq!(read.ok(), expected.map(Bytes::from), "{header}");
    }
}

#[test]
fn requests_have_no_limit_on_their_duration() {
    let timeout = transport::default_options().get_config_value(&ClientConfigKey::Timeout);
    assert_eq!(timeout, None);
}

/// A server that reads an upload in 64 steps, which together take four times the stall timeout.
fn read_slowly(connection: &mut Connection, length: usize) -> io::Result<()> {
    for _ in 0..64 {
        connection.read_exact(&mut vec![0; length / 64])?;
        sleep(STALL / 16);
    }
    respond(connection, 200, "")
}

#[tokio::test]
async fn upload_that_takes_longer_than_the_stall_timeout_succeeds() {
    bucket(read_slowly).write("a", vec![0; 32 << 20].into()).await.unwrap();
}

#[tokio::test]
async fn upload_that_waits_in_socket_buffers_succeeds_in_a_later_attempt() {
    let (bucket, bytes) = (bucket(read_slowly), Bytes::from(vec![0; 64 << 10]));
    for _ in 0..5 {
        if bucket.write("a", bytes.clone()).await.is_ok() {
            return;
        }
    }
    panic!("every attempt timed out");
}

#[tokio::test]
async fn download_that_takes_longer_than_the_stall_timeout_succeeds() {
    let bucket = bucket(|connection, _| {
        respond_with_headers(connection, 200, 64)?;
        (0..64).try_for_each(|_| connection.get_mut().write_all(b"x").map(|()| sleep(STALL / 16)))
    });
    assert_eq!(bucket.read("a", None).await.unwrap().len(), 64);
}

/// Completes an upload of `parts` on a server that sends `spaces` slowly, and then its result or nothing more.
async fn complete_upload(parts: usize, spaces: usize, stalls: bool) -> object_store::Result<()> {
    const RESULT: &str = "<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>";
    let bucket = bucket(move |connection, length| {
        connection.read_exact(&mut vec![0; length])?;
        respond_with_headers(connection, 200, spaces + RESULT.len())?;
        (0..spaces).try_for_each(|_| connection.get_mut().write_all(b" ").map(|()| sleep(STALL / 16)))?;
        if stalls {
            return io::copy(connection, &mut io::sink()).map(drop);
        }
        connection.get_mut().write_all(RESULT.as_bytes())
    });
    let content_id = "0".repeat(32);
    let parts = vec![PartId { content_id }; parts];
    let path = bucket.path("a");
    bucket
        .store
        .complete_multipart(&path, &"id".to_string(), parts)
        .await
        .map(drop)
}

#[tokio::test]
async fn completion_of_an_upload_times_out_only_when_the_spaces_stop() {
    let (small, large, stalled) = tokio::join!(
        complete_upload(1, 64, false),
        complete_upload(1000, 64, false),
        complete_upload(1000, 2, true),
    );
    small.unwrap();
    large.unwrap();
    assert!(stalled.unwrap_err().to_string().contains("the upload stalled"));
}

#[tokio::test]
async fn server_that_never_responds_fails_each_kind_of_request() {
    let bucket = bucket(|connection, _| io::copy(connection, &mut io::sink()).map(drop));
    let (read, small, large) = tokio::join!(
        bucket.read("a", None),
        bucket.write("a", vec![0; 10].into()),
        bucket.write("a", vec![0; 1 << 20].into()),
    );
    assert!(read.is_err() && small.is_err());
    assert!(large.unwrap_err().to_string().contains("the upload stalled"));
}

#[tokio::test]
async fn session_token_in_an_error_is_hidden() {
    let bucket = bucket(|connection, _| respond(connection, 400, "ExpiredToken <Token-0>session-secret</Token-0>"));
    let error = bucket.folders().await.unwrap_err().to_string();
    assert!(error.contains("ExpiredToken <Token-0>[hidden]<"), "{error}");
}

/// Checks only the S3 credential settings; no S3 client is built.
#[test]
fn both_static_keys_are_required_by_default() {
    let check = |builder: &AmazonS3Builder| check_credentials(builder, &BucketOptions::default()).is_ok();
    let with_id = AmazonS3Builder::new().with_access_key_id("id");
    assert!(!check(&AmazonS3Builder::new()));
    assert!(!check(&with_id));
    assert!(!check(&with_id.clone().with_secret_access_key("")));
    assert!(check(&with_id.with_secret_access_key("secret")));
}

#[tokio::test]
async fn oversized_listing_is_refused() {
    let listing = " ".repeat(crate::limits::BUCKET_DOCUMENT_BYTES_MAX + 1);
    let bucket = bucket(move |connection, _| respond(connection, 200, &listing));
    let error = bucket.folders().await.unwrap_err().to_string();
    assert!(error.contains("the response exceeds"), "{error}");
}
