//! The bounds of what calls other than reads and writes of keys may hold or store.

/// Bytes of requests that the tasks of one serve core hold while they wait, for example for a lock.
pub(crate) const TASK_REQUEST_BYTES_MAX: usize = 64 << 20;
/// Bytes of requests that the tasks of one serve core hold for calls that need no credentials. They are counted
/// separately, so that anonymous callers cannot displace other calls.
pub(crate) const OPEN_TASK_REQUEST_BYTES_MAX: usize = 4 << 20;
/// A request up to this size is smaller than its task, and is not counted. So ordinary logins and locks always pass.
pub(crate) const TASK_REQUEST_BYTES_FREE: usize = 2 << 10;
