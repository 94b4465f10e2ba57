//! Adds a checksum to each upload, and signs the request with it.
//!
//! A bucket with Object Lock refuses uploads without a checksum. Every store and compatible server knows
//! `Content-MD5`, while many refuse `x-amz-checksum-*`. The clients cannot send it, and signatures must cover it.

use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::AUTHORIZATION;
use http::{HeaderValue, Method};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest};

#[derive(Clone, Debug)]
pub(super) enum Signer {
    /// Signs uploads again, as the client has signed them before.
    S3(AwsCredentialProvider),
    /// Signs all requests instead of the client, which therefore never has a SAS in a URL that it could quote.
    Azure {
        credentials: AzureCredentialProvider,
        account: String,
    },
    /// The client's bearer token does not depend on the request.
    Google,
}

impl Signer {
    pub(super) async fn sign(&self, mut request: HttpRequest) -> Result<HttpRequest, HttpError> {
        let failed = |error| HttpError::new(HttpErrorKind::Unknown, error);
        match self {
            Signer::S3(credentials) if needs_checksum(&request) => {
                let authorization = request.headers().get(AUTHORIZATION).cloned();
                let Some(region) = authorization.as_ref().and_then(s3_region) else {
                    return Ok(request);
                };
                request = with_checksum(request).await?;
                let payload_hash = request.headers().get("x-amz-content-sha256");
                let signs_payload = payload_hash.is_some_and(|hash| hash != "UNSIGNED-PAYLOAD");
                let credential = credentials.get_credential().await.map_err(failed)?;
                // Renewed credentials may have no token.
                request.headers_mut().remove("x-amz-security-token");
                let authorizer = AwsAuthorizer::new(&credential, "s3", region).with_sign_payload(signs_payload);
                authorizer.try_authorize(&mut request, None).map_err(failed)?;
            }
            Signer::Azure { credentials, account } => {
                if needs_checksum(&request) {
                    request = with_checksum(request).await?;
                }
                let credential = credentials.get_credential().await.map_err(failed)?;
                let authorizer = AzureAuthorizer::new(&credential, account);
                authorizer.try_authorize(&mut request).map_err(failed)?;
            }
            Signer::Google if needs_checksum(&request) => request = with_checksum(request).await?,
            Signer::S3(_) | Signer::Google => {}
        }
        Ok(request)
    }
}

/// Whether a request is an upload, for which `AWS_CHECKSUM_ALGORITHM` has chosen no other checksum.
fn needs_checksum(request: &HttpRequest) -> bool {
    let mut names = request.headers().keys();
    request.method() == Method::PUT && !names.any(|name| name.as_str().starts_with("x-amz-checksum-"))
}

async fn with_checksum(request: HttpRequest) -> Result<HttpRequest, HttpError> {
    let (mut parts, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    let checksum = HeaderValue::try_from(BASE64_STANDARD.encode(Md5::digest(&body)));
    parts.headers.insert("content-md5", checksum.expect("base64 is ASCII"));
    Ok(HttpRequest::from_parts(parts, body.into()))
}

/// The region in `Credential=ID/DATE/REGION/s3/aws4_request`. S3 Express signs otherwise, and has no Object Lock.
fn s3_region(authorization: &HeaderValue) -> Option<&str> {
    let (scope, _) = authorization.to_str().ok()?.split_once("/s3/aws4_request")?;
    scope.rsplit('/').next()
}
