//! Runs the attempts of a call: picks an endpoint, watches for stalls, and retries until the deadline.

use super::outcome::{Attempt, after_timeout, decide};
use super::{CallOptions, Channel};
use crate::limits::{RETRY_DELAYS, RETRY_WARNING_DELAY, STALL_DELAY, STALL_DELAY_MAX};
use crate::transport::{AttemptFailure, Exchange, Route};
use crate::{Error, Reason, Result, Status, backoff::Backoff, retry_log::RetryLog, task::until};
use http::HeaderValue;
use std::{convert::Infallible, pin::pin};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Requests a health check if an attempt is dropped, so callers with short timeouts also reveal a stalled endpoint.
struct HealthCheckOnDrop<'a>(Option<&'a Route>);

impl Drop for HealthCheckOnDrop<'_> {
    fn drop(&mut self) {
        self.0.inspect(|route| route.request_probe());
    }
}

impl Channel {
    pub(super) async fn execute_with_token<T, F>(
        &self,
        options: CallOptions,
        token: Option<&HeaderValue>,
        attempt: &impl Fn(Exchange, &Route) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T, AttemptFailure>>,
    {
        let (mut backoff, mut attempts) = (Backoff::new(RETRY_DELAYS), 0);
        let mut log = RetryLog::default();
        loop {
            let route = match self.balancer().pick(attempts == 0 && !options.method.is_renewal) {
                Some(route) => Some(route),
                None => Box::pin(self.wait_for_route(options, &mut log)).await,
            };
            let route = route.ok_or_else(|| Error::Unavailable(timed_out(&self.balancer().describe())))?;
            let mut exchange = route.exchange(options.method.path);
            exchange.token = token.cloned();
            exchange.checks_leader = options.checks_leader || self.require_leader;
            exchange.allows_stale = self.allow_stale;
            exchange.max_receive_bytes = self.shared.max_receive_bytes;
            let result = self.supervise(options, &route, attempt(exchange, &route)).await;
            let status = match self.conclude(options, &route, result) {
                Attempt::Done(response) => return Ok(response),
                Attempt::Retry(status) => status,
                Attempt::Fail(error) => return Err(error),
            };
            tracing::debug!(
                endpoint = route.endpoint(),
                options.method.path,
                error = status.message(),
                "retrying a call"
            );
            if options.deadline.is_none() {
                log.record(
                    options.method.path,
                    format_args!("{}: {}", route.endpoint(), status.message()),
                );
            }
            // Each endpoint is tried once without a delay.
            attempts += 1;
            let is_expired = options.deadline.is_some_and(|deadline| deadline <= Instant::now());
            let needs_delay = attempts >= self.balancer().endpoint_count();
            if is_expired || (needs_delay && Box::pin(until(options.deadline, backoff.wait())).await.is_none()) {
                return Err(Error::Unavailable(timed_out(&format!(
                    "{}: {}",
                    route.endpoint(),
                    status.message()
                ))));
            }
        }
    }

    /// Waits for a connection. Returns `None` at the call's deadline.
    async fn wait_for_route(&self, options: CallOptions, log: &mut RetryLog) -> Option<Route> {
        if options.deadline.is_some() {
            return until(options.deadline, self.balancer().ready()).await;
        }
        loop {
            log.record(options.method.path, self.balancer().describe());
            if let Ok(route) = timeout(RETRY_WARNING_DELAY, self.balancer().ready()).await {
                return Some(route);
            }
        }
    }

    /// Waits for one attempt of a call. Returns `None` at the call's deadline.
    async fn supervise<T>(
        &self,
        options: CallOptions,
        route: &Route,
        attempt: impl Future<Output = Result<T, AttemptFailure>>,
    ) -> Option<Result<T, AttemptFailure>> {
        let (mut attempt, mut guard) = (pin!(attempt), HealthCheckOnDrop(Some(route)));
        // Fast path: a call that completes within `STALL_DELAY` needs one timer and no health checks.
        let stall = Instant::now() + STALL_DELAY;
        if let Ok(result) = timeout_at(options.deadline.map_or(stall, |end| end.min(stall)), &mut attempt).await {
            guard.0 = None;
            return Some(result);
        }
        let stalled = async {
            tokio::select! {
                biased;
                result = attempt => result,
                // Only repeatable calls fail over: a write must await its response, which alone tells its outcome.
                () = self.balancer().superseded(route), if options.method.is_repeatable => {
                    Err(AttemptFailure::Interrupted(Status::unavailable("the endpoint became unhealthy")))
                }
                never = keep_probing(route) => match never {},
            }
        };
        Box::pin(until(options.deadline, stalled)).await
    }

    /// Records the result of [`Self::supervise`] with the balancer, and decides how the call goes on.
    fn conclude<T>(
        &self,
        options: CallOptions,
        route: &Route,
        result: Option<Result<T, AttemptFailure>>,
    ) -> Attempt<T> {
        let failure = match result {
            Some(Ok(response)) => return Attempt::Done(response),
            Some(Err(failure)) => failure,
            None => return after_timeout(timed_out(&format!("{}: no response", route.endpoint())), options.method),
        };
        let reason = self.report_failure(route, &failure);
        // A retry that is safe is still not made if no other endpoint could do better.
        match (decide(failure, options), reason) {
            (Attempt::Retry(status), Some(Reason::NotSupportedForLearner)) if self.balancer().endpoint_count() == 1 => {
                Attempt::Fail(Error::Rejected(status))
            }
            (Attempt::Retry(status), Some(Reason::NoLeader))
                if self.require_leader && !self.balancer().has_healthy_endpoint() =>
            {
                Attempt::Fail(Error::Unavailable(status))
            }
            (attempt, _) => attempt,
        }
    }

    /// Updates the endpoint's health after a failure, and returns the server's reason for it.
    pub(crate) fn report_failure(&self, route: &Route, failure: &AttemptFailure) -> Option<Reason> {
        let reason = match failure {
            AttemptFailure::Status(status) => Reason::from_message(status.message()),
            AttemptFailure::Oversized(_) => None,
            AttemptFailure::Unsent(_) | AttemptFailure::Interrupted(_) => {
                route.request_probe();
                None
            }
        };
        if matches!(
            reason,
            Some(Reason::NoLeader | Reason::NotSupportedForLearner | Reason::Stopped)
        ) {
            self.balancer().mark_degraded(route);
        }
        reason
    }
}

async fn keep_probing(route: &Route) -> Infallible {
    let mut interval = STALL_DELAY;
    loop {
        route.request_probe();
        sleep(interval).await;
        interval = STALL_DELAY_MAX.min(interval.mul_f32(1.25));
    }
}

pub(super) fn timed_out(cause: &str) -> Status {
    Status::deadline_exceeded(format!("timed out ({cause})"))
}
