//! The messages of a native snapshot's transfer. All are JSON.
//!
//! The leader repeats an *offer* until the receiver has installed a snapshot. The receiver *fetches* the page stream
//! from the leader, or for a repair from any member.
//!
//! * `GET /raft/native` (leader to receiver): The response has `X-Ringd-Accepts: native-snapshots`. etcd and 0.1.0
//!   respond with 404, and get bbolt.
//! * `POST /raft/native/offer` (leader to receiver): The `MsgSnap`, with the leader's URLs as its data. The response,
//!   within half a second, is the progress or the outcome. The leader repeats the offer until it has an outcome.
//! * `GET /raft/native/pages` (receiver to source): `X-Ringd-Snapshot` has the lowest acceptable index and the position
//!   to resume from. In the response it has the index, size, format, dictionary memory and position of the page stream
//!   that follows. Only current members are served.

use crate::limits::transport::URLS_MAX;
use crate::transport::counters::SnapshotCounters;
use crate::transport::identity::{NATIVE_PATH, SourceMember};
use ringd_log_core::limits::POSITION_MAX;
use ringd_storage::pages::PageStreamPosition;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub use ringd_log_core::snapshots::receiver::native::PageStreamHead;

/// The name of native snapshots in `X-Ringd-Accepts`. It stands for page files of formats 1 and 2.
pub(super) const NATIVE_SNAPSHOTS: &str = "native-snapshots";
/// Responds with `X-Ringd-Accepts`. A member that joins has no streams yet on which to advertise.
pub const PROBE_PATH: &str = NATIVE_PATH;
pub const OFFER_PATH: &str = "/raft/native/offer";
pub const PAGES_PATH: &str = "/raft/native/pages";
/// The header that holds a [`FetchRequest`] or a [`PageStreamHead`].
pub const SNAPSHOT_FIELD: &str = "X-Ringd-Snapshot";

/// The text with which a corrupt member refuses a request for its page stream. The receiver recognizes it.
pub(super) const CORRUPT_SOURCE: &str = "this member is corrupt";

/// Why a peer's message about a native snapshot is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidNativeMessage {
    #[error("malformed message about a native snapshot, at byte {}", .0.column())]
    Json(#[from] serde_json::Error),
    #[error("a message about a native snapshot has a number or a list that is out of range")]
    Range,
}

/// A message of the protocol.
pub(crate) trait NativeMessage: Serialize + DeserializeOwned {
    fn is_in_range(&self) -> bool {
        true
    }

    fn encode(&self) -> String {
        serde_json::to_string(self).expect("numbers, texts and lists are JSON")
    }

    fn decode(bytes: &[u8]) -> Result<Self, InvalidNativeMessage> {
        let message: Self = serde_json::from_slice(bytes)?;
        Some(message)
            .filter(Self::is_in_range)
            .ok_or(InvalidNativeMessage::Range)
    }
}

/// The data of the `MsgSnap` in an offer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    /// The leader.
    pub sources: [SourceMember; 1],
}

impl NativeMessage for Offer {
    fn is_in_range(&self) -> bool {
        (1..=URLS_MAX).contains(&self.sources[0].urls.len())
    }
}

/// How far a transfer has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TransferProgress {
    /// The member that sends the pages; 0 until one has responded.
    pub source: u64,
    pub bytes: u64,
    pub total_bytes: u64,
    /// The estimated time until the last byte arrives; 0 while there is no estimate.
    pub remaining_ms: u64,
}

impl TransferProgress {
    /// Estimates the remaining time from the `received` bytes that have taken `elapsed`.
    pub(super) fn with_estimate(self, received: u64, elapsed: Duration) -> TransferProgress {
        let remaining = u128::from(self.total_bytes.saturating_sub(self.bytes));
        let remaining_ms = (remaining * elapsed.as_millis()).checked_div(received.into());
        TransferProgress {
            remaining_ms: remaining_ms.map_or(0, |ms| u64::try_from(ms).unwrap_or(u64::MAX)),
            ..self
        }
    }

    /// Shows the progress in the metrics of one peer and direction.
    pub(crate) fn publish(&self, counters: &SnapshotCounters) {
        counters.bytes.set(self.bytes);
        counters.total_bytes.set(self.total_bytes);
        counters.remaining_ms.set(self.remaining_ms);
    }

    /// Logs the progress of a transfer with the member `peer`.
    pub(crate) fn log(&self, peer: u64) {
        tracing::info!(
            "remote-peer-id" = format!("{peer:x}"),
            "source-id" = format!("{:x}", self.source),
            bytes = self.bytes,
            "total-bytes" = self.total_bytes,
            remaining = ?Duration::from_millis(self.remaining_ms),
            "snapshot transfer in progress"
        );
    }
}

/// The receiver's response to an offer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum OfferResponse {
    /// The leader is to repeat the offer.
    Running(TransferProgress),
    /// The receiver's state is durable and at least as recent as the offer.
    Received {
        bytes: u64,
    },
    /// The receiver needs a bbolt snapshot, for this reason.
    Declined(String),
    Failed(String),
}

impl NativeMessage for OfferResponse {}

/// A request for a page stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FetchRequest {
    /// The snapshot must contain this entry.
    pub index_min: u64,
    /// The pages that the receiver has already.
    pub from: PageStreamPosition,
}

impl NativeMessage for FetchRequest {
    fn is_in_range(&self) -> bool {
        self.index_min <= POSITION_MAX
    }
}

impl NativeMessage for PageStreamHead {
    fn is_in_range(&self) -> bool {
        let longest = PageStreamPosition {
            pages: u32::MAX,
            digest: 0,
        };
        self.index <= POSITION_MAX && (self.from.bytes()..=longest.bytes()).contains(&self.bytes)
    }
}

/// A fuzz target: whatever decodes as a message survives a round trip.
#[cfg(any(test, feature = "testing"))]
pub fn fuzz(bytes: &[u8]) {
    fn round_trip<M: NativeMessage + PartialEq + std::fmt::Debug>(bytes: &[u8]) {
        if let Ok(message) = M::decode(bytes) {
            assert_eq!(M::decode(message.encode().as_bytes()).ok(), Some(message));
        }
    }
    round_trip::<Offer>(bytes);
    round_trip::<OfferResponse>(bytes);
    round_trip::<FetchRequest>(bytes);
    round_trip::<PageStreamHead>(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_the_documented_form_and_ignore_later_fields() {
        let offer = Offer::decode(br#"{"sources":[{"id":2,"urls":["http://b:2380"]}],"later":1}"#).unwrap();
        assert_eq!(offer.encode(), r#"{"sources":[{"id":2,"urls":["http://b:2380"]}]}"#);
        let received = OfferResponse::Received { bytes: 7 };
        assert_eq!(received.encode(), r#"{"received":{"bytes":7}}"#);
        let request = FetchRequest::decode(br#"{"index_min":9,"from":{"pages":3,"digest":4}}"#).unwrap();
        assert_eq!((request.index_min, request.from.bytes()), (9, 3 * 8192));
    }

    #[test]
    fn numbers_and_lists_out_of_range_are_refused() {
        let refused = Offer::decode(br#"{"sources":[]}"#);
        assert!(matches!(refused, Err(InvalidNativeMessage::Json(_))));
        let refused = Offer::decode(br#"{"sources":[{"id":2,"urls":[]}]}"#);
        assert!(matches!(refused, Err(InvalidNativeMessage::Range)));
        let head = |index: u64, bytes: u64| {
            let rest = r#""format":2,"dictionary_bytes":0,"from":{"pages":1,"digest":0}"#;
            PageStreamHead::decode(format!(r#"{{"index":{index},"bytes":{bytes},{rest}}}"#).as_bytes())
        };
        assert!(head(1, 8192).is_ok());
        assert!(head(1, 8191).is_err() && head(1, u64::MAX).is_err() && head(u64::MAX, 8192).is_err());
    }

    #[test]
    fn remaining_time_follows_the_rate_since_the_transfer_resumed() {
        let progress = TransferProgress {
            bytes: 700,
            total_bytes: 1000,
            ..TransferProgress::default()
        };
        let estimate = |received| progress.with_estimate(received, Duration::from_secs(2)).remaining_ms;
        assert_eq!([estimate(100), estimate(0)], [6000, 0]);
    }
}
