//! The limits that a member checks before it proposes a request (`state::arrival`).

/// Memory per range of a streamed transaction, apart from its keys.
pub const TXN_RANGE_BYTES: usize = 1 << 10;
/// Memory per operation of a transaction's response that returns no records.
pub(crate) const TXN_OPERATION_BYTES: usize = 128;
/// The memory that the steps of one transaction's response may take even with a small budget: 32 768 ranges.
pub(crate) const TXN_STEPS_BYTES_MIN: usize = 32 << 20;
/// A transaction whose response needs more memory than this reserves it before it is proposed.
pub(crate) const TXN_UNRESERVED_BYTES: usize = 64 << 10;
/// The values that a transaction's puts keep with `ignore_value` may take this part of the available memory. Each
/// member holds up to three copies of them, outside its budget.
pub(crate) const TXN_KEPT_VALUES_PART: u64 = 8;
/// The most peer URLs of one member. Probes try them in turn.
pub(crate) const MEMBER_URLS_MAX: usize = 64;
/// The total length of one member's peer URLs. Each status query copies them.
pub(crate) const MEMBER_URL_BYTES_MAX: usize = 16 << 10;
/// The number of alarms at which clients cannot raise more. Each status query copies the alarms.
pub(crate) const ALARMS_MAX: usize = 1024;
/// The encoded size of all users and roles at which additions are refused. They are outside the memory budget and the
/// quota, and each must fit one value of the page file.
pub(crate) const ACCOUNT_BYTES_MAX: usize = 64 << 20;
