//! The bounds of HTTP connections and gRPC messages.

use std::time::Duration;

// Limits of each HTTP connection (`http`).

/// Receive window of a connection, in bytes.
pub const HTTP_CONNECTION_WINDOW: u32 = 4 << 20;
/// Largest frame payload the server accepts (SETTINGS_MAX_FRAME_SIZE), in bytes.
pub(crate) const HTTP_FRAME_BYTES: usize = 16_384;
/// Largest decoded header list (names + values + 32 each, RFC 9113 §6.5.2), in bytes; a call with more is refused.
pub const HTTP_HEADER_LIST_BYTES: usize = 65_536;
/// Largest encoded header block, in bytes; a larger one closes the connection. A smaller block whose decoded list is
/// too large is still decoded, because later blocks depend on its HPACK state.
pub(crate) const HTTP_HEADER_BLOCK_BYTES: usize = 1 << 20;
/// Size of the HPACK dynamic tables for decoding and encoding, in bytes.
pub(crate) const HTTP_HEADER_TABLE_BYTES: usize = 4_096;
/// The part of a request's header list that counts as the stream's own memory. It has room for a JWT.
pub(crate) const HTTP_ORDINARY_HEADER_BYTES: usize = 2_048;
/// The most header bytes beyond [`HTTP_ORDINARY_HEADER_BYTES`] that all open streams of a connection may have together.
/// Calls keep their headers, and 16 bytes on the wire can encode a full header list.
pub(crate) const HTTP_EXCESS_HEADER_BYTES: u32 = 32 << 20;
/// Bytes of field names that a header block may copy from the HPACK table, for each of its own bytes.
pub(crate) const HTTP_COPIED_NAME_BYTES: usize = 64;
/// With more streams than this waiting for capacity, they are checked after all buffered frames instead of after each.
pub(crate) const HTTP_EAGER_WAITERS: usize = 256;
/// Maximum CONTINUATION frames per header block.
pub(crate) const HTTP_CONTINUATION_FRAMES: u32 = 80;
/// Receive window of a stream, in bytes.
pub(crate) const HTTP_STREAM_WINDOW: u32 = 1 << 20;
/// Receive window of a stream while its connection is throttled. Gets, keep-alives and small writes fit.
pub const HTTP_THROTTLED_WINDOW: u32 = 1 << 10;
/// The bytes that a throttled connection is granted at a time, unless one message needs more.
pub const HTTP_GRANT_BYTES: usize = 2 << 20;
/// Open streams of a connection, whatever SETTINGS_MAX_CONCURRENT_STREAMS allows; more are refused.
pub const HTTP_STREAMS: usize = 65_536;
/// Unsent output bytes per connection above which reading and scheduling pause (backpressure).
pub const HTTP_OUTPUT_BYTES: usize = 262_144;
/// Unsent HTTP/2 control frame bytes, within [`HTTP_OUTPUT_BYTES`], above which the connection is closed.
pub(crate) const HTTP_CONTROL_BYTES: usize = 65_536;
/// Bytes a stream may queue behind flow control before its producer gets backpressure.
pub const HTTP_STREAM_QUEUE_BYTES: usize = 262_144;
/// Bytes that all streams of a connection together may queue behind flow control. A single record or event may exceed
/// it.
pub const HTTP_CONNECTION_QUEUE_BYTES: usize = 1 << 20;
/// New streams are refused when a connection has this many complete responses queued and its queues also exceed their
/// memory budget.
pub(crate) const HTTP_UNSENT_RESPONSES: u32 = 256;
/// Queued response data of at least this size is sent from its own buffer instead of being copied to the output buffer.
pub(crate) const HTTP_SHARED_BYTES_MIN: usize = 4_096;
/// Responses up to this size bypass queued bulk data, in bytes.
pub(crate) const HTTP_DIRECT_BYTES: usize = 4_096;
/// While no large response is queued, a body up to this size is written straight into the connection's output buffer.
pub const HTTP_DIRECT_FRAMES_BYTES: usize = 128 << 10;
/// Streams reset by the server that are remembered, so that their late frames are ignored.
pub(crate) const HTTP_RESET_MEMORY: usize = 256;
/// A response without progress for this long is reset if memory is scarce, in seconds. Endless calls are exempt.
pub const HTTP_STALL_SECONDS: u64 = 30;
/// How long a client may leave a response unread while memory is plentiful: as long as a read may run.
pub(crate) const HTTP_PAUSE_MAX: Duration = Duration::from_secs(600);
/// How long a graceful shutdown waits for the client after the first GOAWAY, in seconds.
pub(crate) const HTTP_DRAIN_SECONDS: u64 = 5;
/// A connection that has not sent the whole preface after this long is closed, in seconds.
pub const HTTP_PREFACE_SECONDS: u64 = 120;
/// Token buckets (burst, tokens per second) against floods of frames that cause work but carry no request.
///
/// A reset counts if it arrives before the response was consumed, or if the server resets a stream for a peer error.
pub(crate) const HTTP_RESETS: (u32, u32) = (8_192, 2_048);
/// The token bucket for DATA frames that have no payload and do not end their stream.
pub(crate) const HTTP_EMPTY_DATA: (u32, u32) = (1_024, 64);
/// The token bucket for SETTINGS frames.
pub(crate) const HTTP_SETTINGS: (u32, u32) = (128, 16);
/// The token bucket for PING frames.
pub(crate) const HTTP_PINGS: (u32, u32) = (1_024, 64);
/// The token bucket for WINDOW_UPDATE frames.
pub(crate) const HTTP_WINDOW_UPDATES: (u32, u32) = (4_096, 1_024);
/// The token bucket for PRIORITY frames, frames of unknown types, and frames for closed streams.
pub(crate) const HTTP_IDLE_FRAMES: (u32, u32) = (4_096, 256);
/// A reset does not count once its call has waited this long: a client may give up on all its calls in an outage.
pub const HTTP_RAPID_RESET_TIME: Duration = Duration::from_millis(100);
/// For each stream that the peer resets, the rate limit for frames on closed streams allows this many more.
pub(crate) const HTTP_IDLE_FRAMES_PER_RESET: u32 = 4;
/// For each DATA frame sent, the rate limit allows this many more WINDOW_UPDATEs: stream, connection, and a margin.
pub(crate) const HTTP_WINDOW_UPDATES_PER_DATA: u32 = 4;
/// Rate limiter tokens for WINDOW_UPDATE refunded per opened stream and per response. Clients raise a new stream's
/// window immediately, and raise the connection's window even for responses without DATA.
pub(crate) const HTTP_WINDOW_UPDATES_PER_STREAM: u32 = 2;
/// For each DATA frame sent, the rate limit allows this many more PINGs. Clients estimate bandwidth with one ping per
/// round trip while they receive data.
pub(crate) const HTTP_PINGS_PER_DATA: u32 = 1;

/// The largest head of an HTTP/1.1 request: its request line and headers.
pub(crate) const HTTP1_HEAD_BYTES: usize = 65_536;
/// The most header fields of an HTTP/1.1 request.
pub(crate) const HTTP1_HEADERS: usize = 128;
/// Timeout for a request head, counted from its first byte, in seconds. Same as etcd.
pub(crate) const HTTP1_HEAD_SECONDS: u64 = 300;
/// How long reading pauses after pipelined bytes arrive during a pending request. It must resume, because only a read
/// detects that the client has disconnected.
pub(crate) const HTTP1_PIPELINE_PAUSE: Duration = Duration::from_secs(2);
/// Maximum size of a chunk's size line including extensions, and of all trailers of a body, in bytes.
pub(crate) const HTTP1_CHUNK_LINE_BYTES: usize = 4_096;

const _: () = assert!(HTTP_CONTROL_BYTES < HTTP_OUTPUT_BYTES);
const _: () = assert!(HTTP_STREAM_QUEUE_BYTES <= HTTP_CONNECTION_QUEUE_BYTES);
const _: () = assert!(HTTP_DIRECT_BYTES < HTTP_FRAME_BYTES && HTTP_FRAME_BYTES < 1 << 24);
const _: () = assert!(HTTP_CONTINUATION_FRAMES as usize * HTTP_FRAME_BYTES >= HTTP_HEADER_BLOCK_BYTES);
const _: () = assert!(HTTP_HEADER_LIST_BYTES <= HTTP_HEADER_BLOCK_BYTES);

// Limits of gRPC messages.

/// Bytes of partially received messages per connection, unless its driver sets another limit.
pub(crate) const GRPC_ASSEMBLY_BYTES: usize = 64 << 20;
/// Largest response that is compressed for clients that compress their requests: a few ms of CPU time. Larger responses
/// are sent uncompressed.
pub(crate) const GRPC_COMPRESSED_BYTES: usize = 256 << 10;
/// Initial allocation for a message that spans frames. The buffer grows only as bytes arrive.
pub(crate) const GRPC_ASSEMBLY_FIRST_BYTES: usize = 65_536;
/// The memory of a slot in a connection's tables of streams and calls. The tables shrink only when they are empty.
pub(crate) const GRPC_SLOT_BYTES: usize = 384;
/// The slots that an idle connection keeps.
pub const GRPC_SLOTS_KEPT: usize = 64;
/// The memory that the services keep for any open call, apart from its metadata.
pub(crate) const GRPC_CALL_BYTES: usize = 640;
