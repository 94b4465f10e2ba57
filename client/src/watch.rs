//! Watches that resume after a failure without losing or repeating a revision.
//!
//! Each watcher has a gRPC stream of its own and no background task. HTTP/2 flow control therefore bounds the memory
//! of a slow reader without delaying other watchers, and dropping the watcher cancels exactly its stream.

use crate::call::{CallOptions, Channel, is_transient};
use crate::limits::RECONNECT_DELAYS;
use crate::proto::watch_request::RequestUnion;
use crate::proto::{Event, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse, revision_of};
use crate::transport::{AttemptFailure, ResponseMessages, Route, decode, encode};
use crate::{Code, Error, Method, Reason, ResponseStream, Result, Status, backoff::Backoff, retry_log::RetryLog};
use bytes::Bytes;
use futures_util::{Stream, stream::try_unfold};
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

const WATCH: Method = Method::read("/etcdserverpb.Watch/Watch");
/// The watch ID of the response to a progress request.
const ALL_WATCHES: i64 = -1;

/// The changes of the watched keys, in revision order. Dropping the watcher cancels the watch.
///
/// Each response holds the events of whole revisions, or is a progress notification without events. When the
/// connection breaks, or the member loses its quorum, the watch resumes on a healthy endpoint after the last revision
/// that it returned. It keeps trying for as long as it is polled, and ends only after an error such as
/// [`Error::Compacted`] or [`Error::WatchCanceled`].
#[derive(Debug)]
#[must_use = "dropping the watcher cancels the watch"]
pub struct Watcher {
    responses: ResponseStream<WatchResponse>,
    progress_requested: Arc<Notify>,
    start_revision: i64,
}

impl Watcher {
    pub(crate) async fn start(channel: &Channel, mut request: WatchCreateRequest) -> Result<Watcher> {
        channel.apply_namespace(&mut request);
        // Periodic progress notifications keep the resume revision of a quiet watch ahead of compactions.
        let reports_progress = std::mem::replace(&mut request.progress_notify, true);
        let progress_requested = Arc::new(Notify::new());
        let (stream, created) = WatchStream::open(channel, &request, channel.deadline()).await?;
        let position = WatchPosition::new(request.start_revision, revision_of(&created.header));
        let start_revision = position.next;
        let driver = WatchDriver {
            channel: channel.clone(),
            request,
            position,
            stream: Some(stream),
            reports_progress,
            progress_requested: progress_requested.clone(),
            awaits_progress: false,
            backoff: Backoff::new(RECONNECT_DELAYS),
            log: RetryLog::default(),
        };
        let responses = ResponseStream::new(try_unfold(Box::new(driver), |mut driver| async move {
            let response = driver.next().await?;
            Ok(Some((response, driver)))
        }));
        Ok(Watcher {
            responses,
            progress_requested,
            start_revision,
        })
    }

    /// Waits for the next response.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: if its future is dropped, no event is lost.
    pub async fn next(&mut self) -> Option<Result<WatchResponse>> {
        self.responses.next().await
    }

    /// The first revision that the watch covers.
    pub fn start_revision(&self) -> i64 {
        self.start_revision
    }

    /// Requests a response without events, whose header has a revision up to which all events have been returned.
    ///
    /// The request is sent when the watcher is next polled. etcd ignores it while the watch is catching up, and before
    /// 3.5.13 its response can overtake events.
    pub fn request_progress(&self) {
        self.progress_requested.notify_one();
    }
}

impl Stream for Watcher {
    type Item = Result<WatchResponse>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.responses).poll_next(context)
    }
}

fn cancellation(response: &WatchResponse) -> Option<Error> {
    let boxed = || Box::new(response.clone());
    if response.compact_revision != 0 {
        return Some(Error::Compacted {
            compact_revision: response.compact_revision,
            response: boxed(),
        });
    }
    response.canceled.then(|| Error::WatchCanceled {
        reason: response.cancel_reason.clone(),
        response: boxed(),
    })
}

/// One gRPC stream of a watch.
struct WatchStream {
    route: Route,
    requests: mpsc::Sender<Bytes>,
    responses: ResponseMessages,
    /// The events of an incomplete fragmented response. They are dropped with the stream; the next stream repeats them.
    fragments: Vec<Event>,
}

impl WatchStream {
    /// Returns the stream with the response that confirms the watch.
    async fn open(
        channel: &Channel,
        request: &WatchCreateRequest,
        deadline: Option<Instant>,
    ) -> Result<(WatchStream, WatchResponse)> {
        let request_union = Some(RequestUnion::CreateRequest(request.clone()));
        let frame = &encode(&WatchRequest { request_union }, channel.shared.max_send_bytes)?;
        // With require-leader, a member that loses its quorum ends the stream, and the watch fails over.
        let options = CallOptions {
            checks_leader: true,
            ..CallOptions::stream(WATCH, deadline)
        };
        let mut may_log_in = channel.shared.authenticator.has_password();
        loop {
            let token = channel.token(deadline).await?;
            let opening = channel.execute(options, |exchange, route| {
                let route = route.clone();
                async move {
                    let (requests, rest) = mpsc::channel(1);
                    let responses = exchange.open(frame.clone(), Some(rest)).await?;
                    let mut stream = WatchStream {
                        route,
                        requests,
                        responses,
                        fragments: Vec::new(),
                    };
                    let created = stream.next().await?;
                    Ok((stream, created))
                }
            });
            let (stream, created) = opening.await?;
            let Some(error) = cancellation(&created) else {
                return Ok((stream, created));
            };
            // A stale token cancels the watch instead of failing the call. etcd 3.5 reports it as a denied permission.
            let may_be_stale = error.reason() == Some(Reason::PermissionDenied)
                || channel.shared.authenticator.can_recover(&error, &token);
            if !(may_be_stale && std::mem::take(&mut may_log_in)) {
                return Err(error);
            }
            channel.shared.authenticator.invalidate(&token);
        }
    }

    /// The next complete response. Cancel safe.
    async fn next(&mut self) -> Result<WatchResponse, AttemptFailure> {
        loop {
            let ended = || AttemptFailure::Interrupted(Status::unavailable("the server ended the watch stream"));
            let mut response: WatchResponse = decode(self.responses.next().await?.ok_or_else(ended)?)?;
            if response.fragment {
                self.fragments.append(&mut response.events);
                continue;
            }
            if !self.fragments.is_empty() && !response.events.is_empty() {
                self.fragments.append(&mut response.events);
                response.events = std::mem::take(&mut self.fragments);
            }
            return Ok(response);
        }
    }

    fn request_progress(&self) {
        let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        if let Ok(frame) = encode(&WatchRequest { request_union }, usize::MAX) {
            // Safe to drop: a full queue already holds a progress request, and the receiver detects a closed stream.
            let _ = self.requests.try_send(frame);
        }
    }
}

/// Tracks the revision at which a watch resumes.
struct WatchPosition {
    next: i64,
    /// Whether events below the revision `next` are known to be duplicates. Initially false for a watch from the
    /// current revision: etcd reads the header's revision after it has registered the watch, so earlier events can
    /// follow.
    is_exact: bool,
}

impl WatchPosition {
    fn new(start_revision: i64, created_at: i64) -> Self {
        let is_exact = start_revision > 0;
        Self {
            next: if is_exact { start_revision } else { created_at + 1 },
            is_exact,
        }
    }

    /// Removes duplicate events from a response and advances the resume revision. Returns false if nothing new remains.
    fn advance(&mut self, response: &mut WatchResponse) -> bool {
        let revision = |event: &Event| event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
        if response.events.is_empty() {
            let next = revision_of(&response.header) + 1;
            // A lagging member reports revisions that the watch has already passed.
            let is_current = next >= self.next;
            // Older etcd versions let the response to a progress request overtake events, so it cannot be resumed from.
            if is_current && response.watch_id != ALL_WATCHES {
                self.next = next;
            }
            return is_current;
        }
        if self.is_exact {
            response.events.retain(|event| revision(event) >= self.next);
        }
        let Some(last) = response.events.last() else {
            return false;
        };
        (self.next, self.is_exact) = (revision(last) + 1, true);
        true
    }
}

/// The state behind a [`Watcher`].
struct WatchDriver {
    channel: Channel,
    request: WatchCreateRequest,
    position: WatchPosition,
    stream: Option<WatchStream>,
    reports_progress: bool,
    progress_requested: Arc<Notify>,
    /// Whether a progress request is unanswered, and so has to be repeated on a new stream.
    awaits_progress: bool,
    backoff: Backoff,
    log: RetryLog,
}

impl WatchDriver {
    async fn next(&mut self) -> Result<WatchResponse> {
        loop {
            let Some(mut response) = self.receive().await? else {
                continue;
            };
            if let Some(error) = cancellation(&response) {
                return Err(error);
            }
            self.backoff.reset();
            self.log = RetryLog::default();
            let is_requested = response.watch_id == ALL_WATCHES;
            self.awaits_progress &= !is_requested;
            let is_wanted = !response.events.is_empty() || is_requested || self.reports_progress;
            if self.position.advance(&mut response) && is_wanted {
                self.channel.apply_namespace(&mut response);
                return Ok(response);
            }
        }
    }

    /// Waits for a watch response. Returns `None` if it handled something else instead, such as a broken stream.
    async fn receive(&mut self) -> Result<Option<WatchResponse>> {
        let Some(stream) = &mut self.stream else {
            return Box::pin(self.resume()).await.map(|()| None);
        };
        let route = stream.route.clone();
        let failure = tokio::select! {
            biased;
            () = self.progress_requested.notified() => {
                self.awaits_progress = true;
                stream.request_progress();
                return Ok(None);
            }
            result = stream.next() => match result {
                Ok(response) => return Ok(Some(response)),
                Err(failure) => failure,
            },
            () = self.channel.balancer().superseded(&route) => {
                AttemptFailure::Interrupted(Status::unavailable("the endpoint became unhealthy or was removed"))
            }
        };
        self.stream = None;
        self.channel.report_failure(&route, &failure);
        // A stream that is cut off within a message or without a status fails with `Internal` or `Unknown`.
        let is_resumable =
            |status: &Status| is_transient(status) || matches!(status.code(), Code::Internal | Code::Unknown);
        match failure {
            AttemptFailure::Oversized(status) => Err(Error::Rejected(status)),
            AttemptFailure::Status(status) if !is_resumable(&status) => Err(Error::Rejected(status)),
            AttemptFailure::Status(status) | AttemptFailure::Unsent(status) | AttemptFailure::Interrupted(status) => {
                let (endpoint, revision) = (route.endpoint(), self.position.next);
                tracing::debug!(
                    endpoint,
                    revision,
                    error = status.message(),
                    "watch interrupted; resuming"
                );
                self.log
                    .record("watch", format_args!("{endpoint}: {}", status.message()));
                Ok(None)
            }
        }
    }

    async fn resume(&mut self) -> Result<()> {
        self.backoff.wait().await;
        self.request.start_revision = self.position.next;
        self.position.is_exact = true;
        let (stream, _) = WatchStream::open(&self.channel, &self.request, None).await?;
        if self.awaits_progress {
            stream.request_progress();
        }
        self.stream = Some(stream);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{KeyValue, ResponseHeader};

    fn events(revisions: &[i64]) -> WatchResponse {
        let pair = |mod_revision| {
            Some(KeyValue {
                mod_revision,
                ..KeyValue::default()
            })
        };
        let events = revisions.iter().map(|revision| Event {
            kv: pair(*revision),
            ..Event::default()
        });
        WatchResponse {
            events: events.collect(),
            ..WatchResponse::default()
        }
    }

    fn progress(watch_id: i64, revision: i64) -> WatchResponse {
        let header = Some(ResponseHeader {
            revision,
            ..ResponseHeader::default()
        });
        WatchResponse {
            header,
            watch_id,
            ..WatchResponse::default()
        }
    }

    #[test]
    fn events_before_the_created_header_are_kept_and_set_the_resume_point() {
        let mut position = WatchPosition::new(0, 10);
        assert!(position.advance(&mut events(&[9])));
        assert_eq!(position.next, 10);
        let mut overlapping = events(&[9, 10, 10]);
        assert!(position.advance(&mut overlapping));
        assert_eq!((overlapping, position.next), (events(&[10, 10]), 11));
        assert!(!position.advance(&mut events(&[10])));
    }

    #[test]
    fn only_current_periodic_progress_moves_the_resume_point() {
        let mut position = WatchPosition::new(5, 1);
        assert!(!position.advance(&mut progress(0, 3)));
        assert!(position.advance(&mut progress(ALL_WATCHES, 20)));
        assert_eq!(position.next, 5);
        assert!(position.advance(&mut progress(0, 20)));
        assert_eq!(position.next, 21);
    }
}
