//! Limits for usage scans, load accounting, the log and the audit log.

/// Key prefixes or clients that a load measurement tracks at once, per serve core and in its response.
pub const LOAD_ROWS_MAX: usize = 512;
/// Maximum lagging watches that a load measurement reports.
pub(crate) const LOAD_WATCHES_MAX: usize = 32;
/// The length to which a user name is truncated in a load measurement or a slow-request log line.
pub(crate) const USER_NAME_BYTES_MAX: usize = 128;

/// Inspections of the member's volumes and files that may wait for the disk at once.
pub(crate) const FILE_INSPECTIONS_MAX: usize = 16;
/// Requests for `/debug/restart` that a serve core serves at once.
pub(crate) const RESTART_CHECKS_MAX: usize = 4;
/// Scrapes in flight per serve core. One read of an HTTP/2 connection can hold thousands, each with a long response.
pub(crate) const SCRAPES_MAX: usize = 128;

/// Audit records per serve core that may wait to be written.
pub const AUDIT_MAILBOX: usize = 1 << 16;
/// The total size of the audit records that may wait to be written, over all serve cores.
pub(crate) const AUDIT_QUEUE_BYTES: usize = 16 << 20;
/// The total size of the waiting audit records at which the writer thread is woken before its next poll.
pub(crate) const AUDIT_WAKE_BYTES: usize = AUDIT_QUEUE_BYTES / 16;
/// The length to which a key or name in an audit line is truncated.
pub(crate) const AUDIT_TEXT_BYTES_MAX: usize = 1024;
/// The most operations that a transaction's audit line lists.
pub(crate) const AUDIT_OPERATIONS_MAX: usize = 256;
/// The length of an audit line. Its texts are truncated further if they would not fit.
pub(crate) const AUDIT_LINE_BYTES_MAX: usize = 128 << 10;
/// The length of the audit line of a refusal, which is a failed call that cannot have changed anything.
pub(crate) const AUDIT_REFUSAL_BYTES_MAX: usize = 4 << 10;
/// The most operations that the audit line of a refused transaction lists.
pub(crate) const AUDIT_REFUSAL_OPERATIONS_MAX: usize = 8;
/// The bytes of an audit line for its time, address, call and result.
pub(crate) const AUDIT_HEAD_BYTES_MAX: usize = 256;
/// The bytes of an audit line for each other field, apart from the field's text.
pub(crate) const AUDIT_FIELD_BYTES_MAX: usize = 48;
// An operation has at most four fields. Half of a line remains for the texts.
const _: () = assert!(AUDIT_OPERATIONS_MAX * 4 * AUDIT_FIELD_BYTES_MAX < AUDIT_LINE_BYTES_MAX / 2);
const _: () = assert!(AUDIT_REFUSAL_OPERATIONS_MAX * 4 * AUDIT_FIELD_BYTES_MAX < AUDIT_REFUSAL_BYTES_MAX / 2);

/// Distinct client API versions that each serve core counts.
pub(crate) const METRICS_CLIENT_VERSIONS: usize = 16;
/// The most distinct values of the `prefix` label of metrics.
pub const METRICS_PREFIXES_MAX: usize = 256;
