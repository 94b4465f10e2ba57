//! The messages of etcd's v3 API, and in [`admin`] those of ringd's own calls.
//!
//! Byte fields are [`Bytes`](bytes::Bytes) that share the buffer of their response. Copy a small key that outlives a
//! large response, so that the buffer can be freed.

#![allow(missing_docs, clippy::doc_markdown, clippy::enum_variant_names)]

/// The messages of `ringdpb.Admin`, a service that only ringd has. Any release may add fields, so build these messages
/// with `..Default::default()`.
pub mod admin {
    include!(concat!(env!("OUT_DIR"), "/ringdpb.rs"));
}

mod authpb {
    include!(concat!(env!("OUT_DIR"), "/authpb.rs"));
}

mod etcdserverpb {
    include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));
}

mod mvccpb {
    include!(concat!(env!("OUT_DIR"), "/mvccpb.rs"));
}

mod v3electionpb {
    include!(concat!(env!("OUT_DIR"), "/v3electionpb.rs"));
}

mod v3lockpb {
    include!(concat!(env!("OUT_DIR"), "/v3lockpb.rs"));
}

pub use authpb::{Permission, Role, User, UserAddOptions, permission};
pub use etcdserverpb::*;
pub use mvccpb::*;
pub use v3electionpb::*;
pub use v3lockpb::*;

/// The encoded `FileDescriptorSet` of these messages and their services, for reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The revision in a response's header. Servers always send the header; a missing one counts as revision 0.
pub(crate) fn revision_of(header: &Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

macro_rules! revision_accessors {
    ($($response:ty),*) => {$(
        impl $response {
            /// The revision in the header: that of the write, or of the store when it was read.
            pub fn revision(&self) -> i64 {
                revision_of(&self.header)
            }
        }
    )*};
}

revision_accessors!(RangeResponse, PutResponse, DeleteRangeResponse, TxnResponse);
