//! The messages of etcd's v3 API, and in [`admin`] those of ringd's own calls.
//!
//! Byte fields are [`Bytes`](bytes::Bytes) that share the buffer of their response. Copy a small key that outlives a
//! large response, so that the buffer can be freed.

#![allow(missing_docs, clippy::doc_markdown, clippy::enum_variant_names)]

/// The messages of `ringdpb.Admin`, a service that only ringd has.
pub mod admin {
    include!(concat!(env!("OUT_DIR"), "/ringdpb.rs"));
}

/// Like [`admin`], with the fields that were added after 0.2.0. Any release may add more, so build these messages with
/// `..Default::default()`.
pub mod admin_latest {
    include!(concat!(env!("OUT_DIR"), "/ringdpb_latest.rs"));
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

#[cfg(test)]
mod tests {
    use super::admin::*;
    use super::admin_latest;
    use prost::Message;

    /// The literals name every field, as a program for 0.2.0 may.
    #[test]
    fn released_admin_messages_keep_their_fields() {
        let source = StandbySource {
            cluster_id: 1,
            prefixes: vec![],
            revision: 2,
            sequence: 3,
            digest: 4,
            is_copying: true,
            copy_compact_revision: 5,
        };
        let state = StandbyState {
            epoch: 6,
            source: Some(source),
            fences: vec![],
        };
        let status = StandbyStatusResponse {
            header: None,
            state: Some(state),
            unsupported_members: vec![7],
            max_batch_bytes: 8,
        };
        let mut latest = admin_latest::StandbyStatusResponse::decode(&status.encode_to_vec()[..]).unwrap();
        latest.shortage = "full".to_string();
        assert_eq!(
            StandbyStatusResponse::decode(&latest.encode_to_vec()[..]).unwrap(),
            status
        );
        let change = StandbyChangeRequest {
            action: 1,
            epoch: 2,
            cluster_id: 3,
            prefixes: vec![],
            revision: 4,
            digest: 5,
            bump: 6,
        };
        let latest = admin_latest::StandbyChangeRequest::decode(&change.encode_to_vec()[..]).unwrap();
        assert_eq!((latest.bump, latest.fence_id), (6, 0));
    }
}
