//! Tests of the stores' clients against a server on the loopback device that misbehaves.

use super::*;
use aws_lc_rs::encoding::AsDer;
use object_store::ClientConfigKey;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::LazyLock;
use std::thread::{sleep, spawn};
use std::time::Duration;

const STALL: Duration = Duration::from_millis(500);
const CLOUDS: [Cloud; 3] = [Cloud::S3, Cloud::Azure, Cloud::Google];
/// A response that fits both the start and the completion of an upload.
const UPLOAD_RESULT: &str = "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>";

type Connection = BufReader<TcpStream>;

/// Starts a server that passes each request to `handle`, with its head and the length of its body. Returns its URL.
fn serve(handle: impl Fn(&mut Connection, &str, usize) -> io::Result<()> + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let handle = Arc::new(handle);
    spawn(move || {
        for socket in listener.incoming() {
            let (mut connection, handle) = (BufReader::new(socket.unwrap()), handle.clone());
            spawn(move || {
                let lines = connection.by_ref().lines().map_while(Result::ok);
                let lines: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                let length = |line: &String| line.strip_prefix("content-length: ")?.parse::<usize>().ok();
                handle(
                    &mut connection,
                    &lines.join("\n"),
                    lines.iter().filter_map(length).sum(),
                )
            });
        }
    });
    url
}

/// Starts a server that makes the status and body of each response from the whole request.
fn serve_text(answer: impl Fn(&str) -> (u16, String) + Send + Sync + 'static) -> String {
    serve(move |connection, head, length| {
        let mut body = vec![0; length];
        connection.read_exact(&mut body)?;
        let (status, text) = answer(&format!("{head}\n\n{}", String::from_utf8_lossy(&body)));
        respond(connection, status, &text)
    })
}

fn open_with(cloud: Cloud, variables: &[(&str, &str)], options: &BucketOptions) -> Result<Bucket> {
    let environment = variables.iter().map(|(name, value)| (name.into(), value.into()));
    Bucket::open_in(&environment.collect(), cloud, "bucket/p&q", options)
}

fn open(cloud: Cloud, variables: &[(&str, &str)]) -> Result<Bucket> {
    open_with(cloud, variables, &BucketOptions::default())
}

fn google_key() -> String {
    let pair = aws_lc_rs::rsa::KeyPair::generate(aws_lc_rs::rsa::KeySize::Rsa2048).unwrap();
    let der = pair.as_der().unwrap().as_ref().to_vec();
    let pem = ringd_config::input::Pem {
        blocks: vec![("PRIVATE KEY".into(), Ok(der))],
        ..Default::default()
    };
    let key = serde_json::json!({
        "type": "service_account", "private_key": pem.into_text().unwrap(), "private_key_id": "1", "client_email": "a",
    });
    key.to_string()
}

fn bucket_at(cloud: Cloud, endpoint: &str) -> Bucket {
    static GOOGLE_KEY: LazyLock<String> = LazyLock::new(google_key);
    let variables = [
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "key"),
        ("AWS_SESSION_TOKEN", "session-secret"),
        ("AZURE_STORAGE_SERVICE_ENDPOINT", endpoint),
        ("AZURE_STORAGE_SAS_TOKEN", "?sp=rwdl&sig=sas-secret%2B%3D\r\n"),
        ("GOOGLE_BASE_URL", endpoint),
        ("GOOGLE_SERVICE_ACCOUNT_KEY", GOOGLE_KEY.as_str()),
    ];
    open(cloud, &variables).unwrap()
}

/// Opens an S3 bucket on a server that passes each request to `handle`, with the length of its body.
fn bucket(handle: impl Fn(&mut Connection, usize) -> io::Result<()> + Send + Sync + 'static) -> Bucket {
    let endpoint = serve(move |connection, _, length| handle(connection, length));
    let variables = [
        ("AWS_ENDPOINT_URL", &*endpoint),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "key"),
        ("AWS_SESSION_TOKEN", "session-secret"),
        ("AWS_READ_TIMEOUT", &format!("{}ms", STALL.as_millis())),
    ];
    open(Cloud::S3, &variables).unwrap()
}

async fn list(bucket: &Bucket, folder: &str) -> Vec<(String, u64)> {
    let request = PageRequest {
        folder: folder.to_string(),
        start: String::new(),
        limit: 10,
        token: None,
    };
    bucket.list(&request).await.unwrap().objects
}

async fn upload(bucket: &Bucket, bytes: &'static str) -> io::Result<()> {
    bucket.upload("a").await?.append(bytes.into()).await?.finish().await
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
    assert_eq!(list(&bucket, "t").await, expected);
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
async fn archived_object_is_damaged_and_no_failure_of_the_target() {
    for (cloud, status, code) in [
        (Cloud::S3, 403, "InvalidObjectState"),
        (Cloud::Azure, 409, "BlobArchived"),
    ] {
        let endpoint = serve_text(move |_| (status, format!("<Error><Code>{code}</Code></Error>")));
        let target = crate::BackupTarget::new("bucket", Arc::new(bucket_at(cloud, &endpoint)));
        let error = target.read("a", None).await.unwrap_err();
        assert!(
            matches!(error, Error::Damaged { .. }) && error.to_string().contains("archived"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn session_token_in_an_error_is_hidden() {
    let bucket = bucket(|connection, _| respond(connection, 400, "ExpiredToken <Token-0>session-secret</Token-0>"));
    let error = bucket.folders().await.unwrap_err().to_string();
    assert!(error.contains("ExpiredToken <Token-0>[hidden]<"), "{error}");
}

/// Opening a bucket sends no request.
#[test]
fn complete_static_credentials_are_required_by_default() {
    let id = ("AWS_ACCESS_KEY_ID", "id");
    let account = ("AZURE_STORAGE_ACCOUNT", "a");
    let workload_identity = [
        account,
        ("AZURE_CLIENT_ID", "c"),
        ("AZURE_TENANT_ID", "t"),
        ("AZURE_FEDERATED_TOKEN_FILE", "token"),
    ];
    for (cloud, variables) in [
        (Cloud::S3, &[][..]),
        (Cloud::S3, &[id]),
        (Cloud::S3, &[id, ("AWS_SECRET_ACCESS_KEY", "")]),
        (Cloud::Azure, &[account, ("AZURE_STORAGE_KEY", "\n")]),
        (Cloud::Azure, &[account, ("AZURE_CLIENT_SECRET", "s")]),
        (Cloud::Azure, &[account, ("AZURE_USE_AZURE_CLI", "true")]),
        (Cloud::Azure, &workload_identity),
        (Cloud::Google, &[("GOOGLE_SKIP_SIGNATURE", "true")]),
    ] {
        let error = open(cloud, variables).err().unwrap().to_string();
        assert!(error.contains("pass --platform-credentials"), "{variables:?}: {error}");
    }
    assert!(open(Cloud::S3, &[id, ("AWS_SECRET_ACCESS_KEY", "secret")]).is_ok());
}

#[tokio::test]
async fn azure_takes_a_token_from_the_platform_only_if_it_has_no_other_credentials() {
    let endpoint = serve_text(|request| {
        let token = |name| format!(r#"{{"access_token": "{name}", "expires_in": 999, "expires_on": "9999999999"}}"#);
        match request {
            _ if request.starts_with("GET /identity") => (200, token("token-1")),
            _ if request.contains("client_secret=right") => (200, token("token-2")),
            _ if request.contains("Bearer token-1") => (400, "by the platform".into()),
            _ if request.contains("Bearer token-2") => (400, "by the principal".into()),
            _ => (401, request.into()),
        }
    });
    let options = BucketOptions {
        platform_credentials: true,
        ..BucketOptions::default()
    };
    for (secret, expected) in [
        ("", "by the platform"),
        ("right", "by the principal"),
        ("wrong", "client_secret=[hidden]"),
    ] {
        let variables = [
            ("AZURE_STORAGE_ENDPOINT", &*endpoint),
            ("AZURE_AUTHORITY_HOST", &endpoint),
            ("AZURE_MSI_ENDPOINT", &format!("{endpoint}/identity")),
            ("AZURE_TENANT_ID", "t"),
            ("AZURE_CLIENT_ID", "c"),
            ("AZURE_CLIENT_SECRET", secret),
        ];
        let bucket = open_with(Cloud::Azure, &variables, &options).unwrap();
        let error = bucket.folders().await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn invalid_variable_is_named_and_not_quoted() {
    for (cloud, name, value) in [
        (Cloud::S3, "AWS_CA_BUNDLE", "-----BEGIN CERTIFICATE-----\nsecret"),
        (Cloud::S3, "AWS_CA_BUNDLE", "/dev/null"),
        (Cloud::Azure, "SSL_CERT_FILE", "/dev/null"),
        (Cloud::Azure, "AZURE_STORAGE_KEY", "secret!"),
        (Cloud::Azure, "AZURE_STORAGE_ACCOUNT", "secret/"),
        (Cloud::Azure, "AZURE_STORAGE_TOKEN", "secret\nsecret"),
        (Cloud::Azure, "AZURE_STORAGE_CONNECTION_STRING", "secret"),
        (Cloud::Azure, "AZURE_STORAGE_CONNECTION_STRING", "AccountKey=secret!"),
        (Cloud::Google, "GOOGLE_SERVICE_ACCOUNT_KEY", "\"secret\""),
        (Cloud::Google, "GOOGLE_APPLICATION_CREDENTIALS", "{\"a\": \"secret\"}"),
    ] {
        let error = open(cloud, &[(name, value)]).err().unwrap().to_string();
        assert!(error.starts_with(name) && !error.contains("secret"), "{error}");
    }
}

#[tokio::test]
async fn credentials_that_a_server_quotes_are_hidden() {
    let endpoint = serve_text(|request| (403, format!("{request} {}", request.replace("%2B%3D", "+="))));
    for cloud in CLOUDS {
        let bucket = bucket_at(cloud, &endpoint);
        for error in [
            bucket.folders().await.unwrap_err(),
            bucket.read("a", None).await.unwrap_err(),
            bucket.write("a", Bytes::new()).await.unwrap_err(),
            bucket.delete("a").await.unwrap_err(),
        ] {
            // A JWT begins with `eyJ`.
            let error = error.to_string();
            let is_hidden = !error.contains("-secret") && !error.contains("Bearer eyJ");
            assert!(is_hidden && error.contains("[hidden]"), "{error}");
        }
    }
}

#[tokio::test]
async fn refused_write_or_deletion_is_permission_denied() {
    for cloud in CLOUDS {
        for (status, body, is_refusal) in [
            (403, "AccessDenied", true),
            (409, "BlobImmutableDueToPolicy", true),
            (412, "PreconditionFailed", true),
            (400, "Object is WORM protected and cannot be overwritten", true),
            (400, "InvalidBlockList", false),
            (401, "Unauthorized", false),
        ] {
            // An upload is refused only at its completion.
            let endpoint = serve_text(move |request| {
                let is_early = ["?uploads", "partNumber=", "blockid="].map(|mark| request.contains(mark));
                if is_early.contains(&true) {
                    return (200, UPLOAD_RESULT.into());
                }
                (status, body.into())
            });
            let bucket = bucket_at(cloud, &endpoint);
            let write = bucket.write("a", "x".into()).await;
            for result in [write, upload(&bucket, "x").await, bucket.delete("a").await] {
                let error = result.unwrap_err();
                assert_eq!(error.kind() == io::ErrorKind::PermissionDenied, is_refusal, "{error}");
                assert!(error.to_string().contains(body), "{error}");
            }
        }
    }
}

#[tokio::test]
async fn uploads_carry_a_signed_checksum_that_old_servers_know() {
    let endpoint = serve_text(|request| {
        let is_data = request.ends_with("\n\nabc");
        let has_checksum = request.contains("\ncontent-md5: kAFQmDzST7DWlj99KOF/cg==\n");
        let is_signed = !request.contains("SignedHeaders=") || request.contains("SignedHeaders=content-md5;");
        if is_data && !(has_checksum && is_signed) || request.contains("x-amz-checksum") {
            return (400, request.into());
        }
        (200, UPLOAD_RESULT.into())
    });
    for cloud in CLOUDS {
        let bucket = bucket_at(cloud, &endpoint);
        bucket.write("a", "abc".into()).await.unwrap();
        upload(&bucket, "abc").await.unwrap();
    }
}

#[tokio::test]
async fn azure_lists_a_folder_of_two_levels_without_foreign_names() {
    let endpoint = serve_text(|request| {
        let properties = "<Properties><Last-Modified>Sat, 31 Jan 2026 09:30:00 GMT</Last-Modified>\
                          <Content-Length>7</Content-Length><Content-Type>a</Content-Type></Properties>";
        let blob = |name| format!("<Blob><Name>p&amp;q/t/heads/{name}</Name>{properties}</Blob>");
        let folder = "<BlobPrefix><Name>p&amp;q/t/heads//</Name></BlobPrefix>";
        let blobs = ["..", "a", "tab\t"].map(blob).concat();
        if !request.contains("prefix=p%26q%2Ft%2Fheads%2F&") {
            return (200, "<html><Blobs/></html>".into());
        }
        let listing = format!("<EnumerationResults><Blobs>{blobs}{folder}</Blobs></EnumerationResults>");
        (200, listing)
    });
    let bucket = bucket_at(Cloud::Azure, &endpoint);
    assert_eq!(list(&bucket, "t/heads").await, [("t/heads/a".to_string(), 7)]);
    assert!(bucket.folders().await.is_err());
}

#[tokio::test]
async fn proxy_of_a_store_is_used() {
    let variables = [
        ("AWS_ENDPOINT_URL", &*serve_text(|_| (400, "direct".into()))),
        ("AWS_PROXY_URL", &serve_text(|_| (400, "proxied".into()))),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "key"),
    ];
    let error = open(Cloud::S3, &variables).unwrap().folders().await.unwrap_err();
    assert!(error.to_string().contains("proxied"), "{error}");
}

#[tokio::test]
async fn oversized_listing_is_refused() {
    let listing = " ".repeat(crate::limits::BUCKET_DOCUMENT_BYTES_MAX + 1);
    let bucket = bucket(move |connection, _| respond(connection, 200, &listing));
    let error = bucket.folders().await.unwrap_err().to_string();
    assert!(error.contains("the response exceeds"), "{error}");
}
