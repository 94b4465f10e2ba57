//! Builder methods and accessors on the messages that read and write keys.

mod builders;
mod txn;

pub use builders::prefix_end;
