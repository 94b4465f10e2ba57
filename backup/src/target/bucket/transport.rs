//! The HTTP layer under the S3 client: it times out on stalls and not on duration, and filters responses.
//!
//! The HTTP library's read timeout also covers the sending of a request, so it cannot apply to an upload. While an
//! upload is sent, the kernel detects a stall (`TCP_USER_TIMEOUT`). The wait for the response is timed from when the
//! library has taken the last byte.

use super::listing;
use crate::limits::{BUCKET_DOCUMENT_BYTES_MAX, BUCKET_RESPONSE_DOUBLINGS_MAX};
use async_trait::async_trait;
use bytes::Bytes;
use http::StatusCode;
use http::header::CONTENT_RANGE;
use http_body_util::{BodyExt, Limited};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
    ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions, PutPayload};
use std::io;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// An S3 request fails if it makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// An S3 request up to this size is sent within the stall timeout on any usable link.
const SMALL_REQUEST_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub(crate) struct Connector;

#[derive(Debug)]
struct Transport {
    with_read_timeout: HttpClient,
    for_uploads: HttpClient,
    stall_timeout: Duration,
    /// How often the wait for an upload's response is doubled. On a slow link, socket buffers and proxies can hold
    /// more bytes than pass within `stall_timeout`, and a fixed wait would fail every attempt.
    doublings: AtomicU32,
}

/// The bytes of a request body. Dropping the sender signals that the HTTP library is done with them.
struct TrackedChunk {
    bytes: Bytes,
    _released: oneshot::Sender<()>,
}

impl AsRef<[u8]> for TrackedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The defaults that `AWS_*` variables can override.
pub(super) fn default_options() -> ClientOptions {
    let options = ClientOptions::new().with_timeout_disabled();
    options.with_read_timeout(STALL_TIMEOUT)
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connector = ReqwestConnector::default();
        let stall_timeout = options.get_config_value(&ClientConfigKey::ReadTimeout);
        let stall_timeout = stall_timeout.and_then(|text| humantime::parse_duration(&text).ok());
        Ok(HttpClient::new(Transport {
            with_read_timeout: connector.connect(options)?,
            for_uploads: connector.connect(&options.clone().with_read_timeout_disabled())?,
            stall_timeout: stall_timeout.unwrap_or(STALL_TIMEOUT),
            doublings: AtomicU32::new(0),
        }))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut parameters = request.uri().query().unwrap_or_default().split('&');
        let is_listing = parameters.any(|parameter| parameter == "list-type=2");
        let token = request.headers().get("x-amz-security-token").cloned();
        let mut response = match request.body().content_length() > SMALL_REQUEST_BYTES {
            true => self.receive_body(bounded(self.upload(request).await?)).await?,
            false => self.with_read_timeout.execute(request).await?,
        };
        // `rclone serve s3` sends a range with the status 200. The client still checks that it is the requested one.
        if response.status() == StatusCode::OK && response.headers().contains_key(CONTENT_RANGE) {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        if is_listing || !response.status().is_success() {
            response = bounded(response);
        }
        match (response.status().is_success(), token) {
            (true, _) if is_listing => filter_listing(response).await,
            // S3 quotes the session token in some errors, and the client puts their text into its own.
            (false, Some(token)) => {
                let token = String::from_utf8_lossy(token.as_bytes());
                rewrite(response, |body| {
                    String::from_utf8_lossy(body).replace(&*token, "[hidden]")
                })
                .await
            }
            _ => Ok(response),
        }
    }
}

impl Transport {
    /// Times each piece of the body separately: while S3 completes a multipart upload, it sends spaces for minutes.
    async fn receive_body(&self, response: HttpResponse) -> Result<HttpResponse, HttpError> {
        let (parts, mut body) = response.into_parts();
        let mut bytes = Vec::new();
        let limit = self.stall_timeout;
        while let Some(frame) = timeout(limit, body.frame()).await.map_err(|_| stalled(limit))? {
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        Ok(HttpResponse::from_parts(parts, Bytes::from(bytes).into()))
    }

    /// Sends a large request, and waits for the headers of its response.
    async fn upload(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (parts, body) = request.into_parts();
        let (sender, released) = oneshot::channel();
        let body = Bytes::from_owner(TrackedChunk {
            bytes: body.collect().await?.to_bytes(),
            _released: sender,
        });
        let request = HttpRequest::from_parts(parts, PutPayload::from(body).into());
        let mut exchange = std::pin::pin!(self.for_uploads.execute(request));
        tokio::select! {
            response = &mut exchange => return response,
            _ = released => {}
        }
        let (sent, doublings) = (Instant::now(), self.doublings.load(Relaxed));
        let limit = self.stall_timeout.saturating_mul(1 << doublings);
        let Ok(response) = timeout(limit, exchange).await else {
            self.doublings
                .store(BUCKET_RESPONSE_DOUBLINGS_MAX.min(doublings + 1), Relaxed);
            return Err(stalled(limit));
        };
        if response.is_ok() && sent.elapsed() < limit / 4 {
            self.doublings.store(doublings.saturating_sub(1), Relaxed);
        }
        response
    }
}

fn stalled(limit: Duration) -> HttpError {
    let cause = io::Error::other(format!("the upload stalled: no response within {limit:?}"));
    HttpError::new(HttpErrorKind::Timeout, cause)
}

async fn filter_listing(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    let (parts, body) = response.into_parts();
    let body = body.bytes().await?;
    if !listing::is_valid(&body) {
        let cause = io::Error::other("the response is not a whole S3 listing; check the endpoint and any proxy");
        return Err(HttpError::new(HttpErrorKind::Decode, cause));
    }
    let body = Bytes::from(listing::without_foreign_keys(&body));
    Ok(HttpResponse::from_parts(parts, body.into()))
}

async fn rewrite(response: HttpResponse, change: impl FnOnce(&[u8]) -> String) -> Result<HttpResponse, HttpError> {
    let (parts, body) = response.into_parts();
    let body = Bytes::from(change(&body.bytes().await?));
    Ok(HttpResponse::from_parts(parts, body.into()))
}

/// Limits a response that is read into memory as a whole.
fn bounded(response: HttpResponse) -> HttpResponse {
    response.map(|body| {
        let limited = Limited::new(body, BUCKET_DOCUMENT_BYTES_MAX).map_err(|error| match error.downcast() {
            Ok(error) => *error,
            Err(_) => {
                let cause = format!("the response exceeds {BUCKET_DOCUMENT_BYTES_MAX} bytes; check the endpoint");
                HttpError::new(HttpErrorKind::Decode, io::Error::other(cause))
            }
        });
        HttpResponseBody::new(limited)
    })
}
