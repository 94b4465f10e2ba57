//! Finds out why members serve no calls. One that has not caught up holds them, so its clients see only a timeout.

use super::http::Origin;
use super::tls_flags::TlsFlags;
use futures_util::future::join_all;
use ringd_keys::printable;
use std::time::Duration;

/// The other checks of `/readyz` also fail on members that serve, such as learners.
const PATH: &str = "/readyz/linearizable_read";
const TIMEOUT: Duration = Duration::from_secs(2);

/// What a member itself reports against its readiness, if anything.
pub async fn explain(url: &str, tls: &TlsFlags) -> Option<String> {
    let origin = Origin::of(url, tls);
    let request = async { origin.exchange(origin.connect(tls).await?, PATH).await };
    let response = tokio::time::timeout(TIMEOUT, request).await.ok()?.ok()?;
    let mut failures = response.body.lines().filter_map(|line| line.strip_prefix("[-]"));
    let cause = failures.next()?.trim_start_matches("linearizable_read failed: ");
    Some(format!("the member is not ready: {}", printable(cause.as_bytes())))
}

/// Like [`explain`], if none of these members is ready.
pub(super) async fn explain_all(endpoints: &[String], tls: &TlsFlags) -> Option<String> {
    let causes = join_all(endpoints.iter().map(|url| explain(url, tls))).await;
    let causes = causes.into_iter().collect::<Option<Vec<_>>>()?;
    Some(format!(
        "{}: {}",
        printable(endpoints.first()?.as_bytes()),
        causes.first()?
    ))
}
