//! Makes failed requests name their cause and no secret, and tells a store's refusals from its faults.

use crate::target::Archived;
use http::StatusCode;
use http::header::AUTHORIZATION;
use object_store::client::{HttpError, HttpRequest};
use percent_encoding::percent_decode_str;
use rustls::CertificateError;
use std::error::Error;
use std::io;

/// The parameters of URLs and of token requests that hold a credential.
const SECRET_PARAMETERS: [&str; 7] = [
    "sig",
    "X-Amz-Signature",
    "X-Amz-Security-Token",
    "client_secret",
    "client_assertion",
    "refresh_token",
    "WebIdentityToken",
];
/// Servers share no code for a locked object, but one of these is in their response with the status 400.
const LOCK_WORDS: [&str; 5] = ["worm protected", "object lock", "objectlock", "retention", "immutab"];
/// The codes with which S3 and Azure refuse to read an object in cold storage.
const ARCHIVE_CODES: [&str; 3] = ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"];

/// A write or deletion that the store does not allow.
#[derive(Debug, thiserror::Error)]
#[error("the store refused the request with {status}: {body}")]
pub(super) struct Refusal {
    status: StatusCode,
    body: String,
}

impl Refusal {
    pub(super) fn of(status: StatusCode, body: &str) -> Option<Refusal> {
        let is_refusal = match status {
            StatusCode::FORBIDDEN | StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED => true,
            StatusCode::BAD_REQUEST => {
                let body = body.to_ascii_lowercase();
                LOCK_WORDS.iter().any(|word| body.contains(word))
            }
            _ => false,
        };
        is_refusal.then(|| Refusal {
            status,
            body: body.to_string(),
        })
    }
}

/// An error and its causes. Unlike `source`, this includes the error that an `io::Error` wraps.
fn chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => error.source(),
    })
}

pub(super) fn is_refusal(error: &object_store::Error) -> bool {
    chain(error).any(|cause| cause.is::<Refusal>())
}

/// Whether an error response is about an archived object.
pub(super) fn names_archive(body: &str) -> bool {
    ARCHIVE_CODES
        .iter()
        .any(|code| body.contains(&format!("<Code>{code}</Code>")))
}

pub(super) fn to_io(error: object_store::Error) -> io::Error {
    if chain(&error).any(|cause| cause.is::<Archived>()) {
        return io::Error::other(Archived);
    }
    if is_refusal(&error) {
        return io::Error::new(io::ErrorKind::PermissionDenied, error);
    }
    error.into()
}

/// Replaces the HTTP library's text, which is the same for every failure, with those of its causes.
pub(super) fn with_cause(error: HttpError) -> HttpError {
    let causes = chain(&error).skip_while(|cause| !cause.is::<reqwest::Error>()).skip(1);
    let mut texts: Vec<String> = causes.map(ToString::to_string).collect();
    texts.dedup();
    if texts.is_empty() {
        return error;
    }
    let mut text = texts.join(": ");
    if chain(&error).any(is_untrusted_certificate) {
        text += "; the server's certificate is not trusted, so name its CA in SSL_CERT_FILE or, for S3, AWS_CA_BUNDLE";
    }
    HttpError::new(error.kind(), io::Error::other(text))
}

fn is_untrusted_certificate(error: &(dyn Error + 'static)) -> bool {
    // A self-signed certificate that is marked as a CA gives `Other`.
    matches!(
        error.downcast_ref(),
        Some(rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature | CertificateError::Other(_)
        ))
    )
}

/// The credentials that a request carries. Servers and proxies quote them in errors, which the clients pass on.
pub(super) fn secrets_of(request: &HttpRequest) -> Vec<String> {
    let header = |name: &str| request.headers().get(name)?.to_str().ok();
    let bearer = header(AUTHORIZATION.as_str()).and_then(|value| value.strip_prefix("Bearer "));
    let is_form = header("content-type").is_some_and(|kind| kind.contains("x-www-form-urlencoded"));
    let form = request.body().as_bytes().filter(|_| is_form);
    let form = form.and_then(|bytes| std::str::from_utf8(bytes).ok());
    let parameters = request.uri().query().into_iter().chain(form);
    let parameters = parameters.flat_map(|text| text.split('&').filter_map(|pair| pair.split_once('=')));
    let values = parameters.filter_map(|(name, value)| SECRET_PARAMETERS.contains(&name).then_some(value));
    let values = values.chain(bearer).chain(header("x-amz-security-token"));
    let values = values.filter(|value| !value.is_empty());
    let spellings = |value: &str| [value.to_string(), percent_decode_str(value).decode_utf8_lossy().into()];
    values.flat_map(spellings).collect()
}
