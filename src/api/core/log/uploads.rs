//! Leaves large requests in their sockets while a serve core has no space for more writes, so that they wait instead of
//! being refused. Their flows are not known before they are read, so they resume in order of arrival.

use crate::api::core::ApiCore;
use crate::limits::flow::UPLOAD_TURN_TIME;
use ringd_runtime::limits::flow::{DEFERRED_UPLOADS_BYTES_MAX, UPLOAD_BYTES_MIN};
use ringd_runtime::net::{ConnectionKey, Net};
use std::collections::VecDeque;
use std::time::Duration;

/// The connections whose uploads are deferred.
#[derive(Default)]
pub(super) struct DeferredUploads {
    /// Each with the bytes that it has buffered.
    waiting: VecDeque<(ConnectionKey, usize)>,
    bytes: usize,
    /// The last one that was resumed, and when.
    resumed: Option<(ConnectionKey, Duration)>,
}

impl DeferredUploads {
    fn is_next_due(&self, net: &Net) -> bool {
        (self.resumed)
            .is_none_or(|(last, at)| net.upload_bytes(last) < UPLOAD_BYTES_MIN || net.now() >= at + UPLOAD_TURN_TIME)
    }
}

impl ApiCore {
    /// Returns whether the upload of a connection that has buffered `bytes` has to wait.
    pub(in crate::api::core) fn try_defer_upload(
        &mut self,
        connection: ConnectionKey,
        bytes: usize,
        now: Duration,
    ) -> bool {
        let (uploads, writes) = (&mut self.log.uploads, &self.log.writes);
        if !writes.is_nearly_full(now) || uploads.bytes + bytes > DEFERRED_UPLOADS_BYTES_MAX {
            return false;
        }
        uploads.waiting.push_back((connection, bytes));
        uploads.bytes += bytes;
        self.log.outbox.paused(connection, now);
        self.metrics.pauses.add(1);
        true
    }

    /// Resumes the next upload if there is space. All at once would exceed the memory for partly received requests.
    pub(in crate::api::core) fn resume_uploads(&mut self, net: &mut Net) {
        let (log, now) = (&mut self.log, net.now());
        while let Some(&(connection, bytes)) = log.uploads.waiting.front()
            && !log.writes.is_nearly_full(now)
            && log.uploads.is_next_due(net)
        {
            log.uploads.waiting.pop_front();
            log.uploads.bytes -= bytes;
            log.uploads.resumed = Some((connection, now));
            log.outbox.resumed(connection, now);
            net.resume_upload(connection);
        }
    }
}
