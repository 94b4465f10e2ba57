//! The HTTP layer under the stores' clients: it times out on stalls and not on duration, and filters responses.
//!
//! The HTTP library's read timeout also covers the sending of a request, so it cannot apply to an upload. While an
//! upload is sent, the kernel detects a stall (`TCP_USER_TIMEOUT`). The wait for the response is timed from when the
//! library has taken the last byte.

use super::failure::{self, Refusal};
use super::listing;
use super::signer::Signer;
use super::trust::Trust;
use crate::limits::{BUCKET_DOCUMENT_BYTES_MAX, BUCKET_RESPONSE_DOUBLINGS_MAX};
use crate::target::Archived;
use async_trait::async_trait;
use bytes::Bytes;
use http::StatusCode;
use http::header::CONTENT_RANGE;
use http_body_util::{BodyExt, Limited};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey as Key, ClientOptions, PutPayload, RetryConfig};
use std::error::Error;
use std::io;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// A request fails if it makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// A request up to this size is sent within the stall timeout on any usable link.
const SMALL_REQUEST_BYTES: usize = 16 << 10;
const USER_AGENT: &str = concat!("ringctl/", env!("CARGO_PKG_VERSION"));
/// The values that the clients take for true.
const TRUE_WORDS: [&str; 5] = ["1", "true", "on", "yes", "y"];

#[derive(Clone, Debug)]
pub(super) struct Connector {
    trust: Trust,
    /// A client that only fetches credentials has none.
    signer: Option<Signer>,
}

#[derive(Debug)]
struct Transport {
    signer: Option<Signer>,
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

/// The defaults that variables such as `AWS_READ_TIMEOUT` can override.
pub(super) fn default_options() -> ClientOptions {
    let options = ClientOptions::new().with_timeout_disabled();
    options.with_read_timeout(STALL_TIMEOUT)
}

/// Requests are retried only a few times, so that a failure shows up in the log and the metrics soon.
pub(super) fn retries() -> RetryConfig {
    RetryConfig {
        max_retries: 3,
        ..RetryConfig::default()
    }
}

impl Connector {
    pub(super) fn new(trust: Trust) -> Connector {
        Connector { trust, signer: None }
    }

    pub(super) fn with_signer(&self, signer: Signer) -> Connector {
        Connector {
            trust: self.trust.clone(),
            signer: Some(signer),
        }
    }

    /// The clients' own connector cannot take a certificate verifier, so this one applies their options itself.
    fn transport(&self, options: &ClientOptions) -> Result<Transport, Box<dyn Error + Send + Sync>> {
        let get = |key| options.get_config_value(&key);
        let is_on = |key| get(key).is_some_and(|text| TRUE_WORDS.contains(&text.to_ascii_lowercase().as_str()));
        let duration = |key| get(key).map(|text| humantime::parse_duration(&text)).transpose();
        let tls = (self.trust).config(get(Key::ProxyCaCertificate), is_on(Key::AllowInvalidCertificates))?;
        let builder = || -> Result<_, Box<dyn Error + Send + Sync>> {
            let mut builder = reqwest::Client::builder().tls_backend_preconfigured(tls.clone());
            builder = builder.user_agent(get(Key::UserAgent).unwrap_or_else(|| USER_AGENT.to_string()));
            // After a redirect, the referer would pass a SAS on to another host.
            builder = builder.http1_only().https_only(!is_on(Key::AllowHttp)).referer(false);
            if let Some(url) = get(Key::ProxyUrl) {
                let excluded = get(Key::ProxyExcludes).and_then(|text| reqwest::NoProxy::from_string(&text));
                builder = builder.proxy(reqwest::Proxy::all(url)?.no_proxy(excluded));
            }
            if let Some(limit) = duration(Key::ConnectTimeout)? {
                builder = builder.connect_timeout(limit);
            }
            if let Some(limit) = duration(Key::Timeout)? {
                builder = builder.timeout(limit);
            }
            if let Some(limit) = duration(Key::PoolIdleTimeout)? {
                builder = builder.pool_idle_timeout(limit);
            }
            Ok(builder)
        };
        let stall_timeout = duration(Key::ReadTimeout)?.unwrap_or(STALL_TIMEOUT);
        Ok(Transport {
            signer: self.signer.clone(),
            with_read_timeout: HttpClient::new(builder()?.read_timeout(stall_timeout).build()?),
            for_uploads: HttpClient::new(builder()?.build()?),
            stall_timeout,
            doublings: AtomicU32::new(0),
        })
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let transport = self.transport(options).map(HttpClient::new);
        transport.map_err(|source| object_store::Error::Generic { store: "HTTP", source })
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let request = match &self.signer {
            Some(signer) => signer.sign(request).await?,
            None => request,
        };
        self.exchange(request).await.map_err(failure::with_cause)
    }
}

impl Transport {
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut parameters = request.uri().query().unwrap_or_default().split('&');
        let is_listing = parameters.any(|parameter| matches!(parameter, "list-type=2" | "comp=list"));
        let is_change = self.signer.is_some() && !request.method().is_safe();
        let secrets = failure::secrets_of(&request);
        let mut response = if request.body().content_length() > SMALL_REQUEST_BYTES {
            self.receive_body(bounded(self.upload(request).await?)).await?
        } else {
            self.with_read_timeout.execute(request).await?
        };
        // `rclone serve s3` sends a range with the status 200. The client still checks that it is the requested one.
        if response.status() == StatusCode::OK && response.headers().contains_key(CONTENT_RANGE) {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        if !response.status().is_success() {
            filter_error(bounded(response), &secrets, is_change).await
        } else if is_listing {
            filter_listing(bounded(response)).await
        } else {
            Ok(response.map(|body| HttpResponseBody::new(body.map_err(failure::with_cause))))
        }
    }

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
        let cause = io::Error::other("the response is not a whole listing; check the endpoint and any proxy");
        return Err(HttpError::new(HttpErrorKind::Decode, cause));
    }
    let body = Bytes::from(listing::without_foreign_keys(&body));
    Ok(HttpResponse::from_parts(parts, body.into()))
}

async fn filter_error(response: HttpResponse, secrets: &[String], is_change: bool) -> Result<HttpResponse, HttpError> {
    let (parts, body) = response.into_parts();
    let body = String::from_utf8_lossy(&body.bytes().await?).into_owned();
    let body = secrets
        .iter()
        .fold(body, |body, secret| body.replace(secret, "[hidden]"));
    match Refusal::of(parts.status, &body).filter(|_| is_change) {
        Some(refusal) => Err(HttpError::new(HttpErrorKind::Unknown, refusal)),
        None if failure::names_archive(&body) => Err(HttpError::new(HttpErrorKind::Unknown, Archived)),
        None => Ok(HttpResponse::from_parts(parts, body.into())),
    }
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
