//! The bounds of what clients hold open (`net::holdings`). Parts are fractions (1/N) of the share `connections`.

/// A connection that holds no more than this part is *ordinary*: none of its calls and watches is refused for memory.
pub(crate) const ORDINARY_CONNECTION_PART: usize = 32;
/// Other connections get no more watches and endless calls while less than this part is free.
pub(crate) const ENDLESS_FREE_PART: usize = 4;
/// They get no other calls while less than this part is free. So a lock's waiters leave room for its unlock.
pub(crate) const CALLS_FREE_PART: usize = 5;
/// Once the share is exceeded, connections are closed until this part is free.
pub(crate) const CLOSING_FREE_PART: usize = 16;

/// The memory of an idle connection: its read task, its protocol state and its HPACK tables.
pub(crate) const CONNECTION_BYTES: usize = 6 << 10;
/// The memory of a TLS session with its buffers, or of its handshake.
pub(crate) const TLS_BYTES: usize = 24 << 10;
/// The memory of an in-process call, apart from its metadata.
pub(crate) const LOCAL_CALL_BYTES: usize = 1 << 10;
