//! The generated protobuf types: the API's, the log's and the peers'.
//!
//! The sources in `proto/` are ringd's own, with the packages, names and numbers of etcd's API. Every `bytes` field is
//! a [`bytes::Bytes`], so a message decoded from a `Bytes` shares its memory. Requests and log entries must be decoded
//! through `proto::depth`, which bounds their depth and width.

#![cfg_attr(test, allow(clippy::disallowed_methods))]
// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![allow(missing_docs, clippy::doc_lazy_continuation, clippy::large_enum_variant)]
#![warn(unreachable_pub)]

pub mod delta;
pub mod depth;
pub mod files;
pub mod interval;
pub mod json;
pub mod limits;
mod normalize;
pub mod plain;
pub mod schema;
pub mod texts;
pub mod wire;

/// Keys, values and events.
pub mod mvccpb {
    include!(concat!(env!("OUT_DIR"), "/mvccpb.rs"));
}

/// Users, roles and permissions.
pub mod authpb {
    include!(concat!(env!("OUT_DIR"), "/authpb.rs"));
}

/// The client API and the payload of raft entries.
pub mod etcdserverpb {
    include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));
}

/// Messages of the Lock service.
pub mod v3lockpb {
    include!(concat!(env!("OUT_DIR"), "/v3lockpb.rs"));
}

/// Messages of the Election service.
pub mod v3electionpb {
    include!(concat!(env!("OUT_DIR"), "/v3electionpb.rs"));
}

/// Raft requests that set member attributes, the cluster version and the downgrade state.
pub mod membershippb {
    include!(concat!(env!("OUT_DIR"), "/membershippb.rs"));
}

/// Leases as they are stored in etcd's backend.
pub mod leasepb {
    include!(concat!(env!("OUT_DIR"), "/leasepb.rs"));
}

/// Messages of the RPCs that ringd has and etcd lacks.
pub mod ringdpb {
    include!(concat!(env!("OUT_DIR"), "/ringdpb.rs"));
}

/// gRPC's health service.
pub mod health {
    include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
}

/// gRPC's server reflection.
pub mod reflection {
    include!(concat!(env!("OUT_DIR"), "/grpc.reflection.v1.rs"));
}

/// An `InternalRaftRequest` is allocated for each applied entry, and larger allocations take the allocator's slow path.
const _: () = assert!(size_of::<etcdserverpb::InternalRaftRequest>() <= 1024);

#[cfg(test)]
mod tests {
    use super::{etcdserverpb as pb, mvccpb};
    use bytes::Bytes;
    use prost::Message;

    /// `WatchResponse.events` is field 11, `Compare.range_end` is 64 and `InternalRaftRequest.header` is 100.
    #[test]
    fn surprising_field_numbers() {
        let event = mvccpb::Event {
            r#type: 1,
            ..Default::default()
        };
        let watch = pb::WatchResponse {
            events: vec![event],
            ..Default::default()
        };
        assert_eq!(watch.encode_to_vec(), [11 << 3 | 2, 2, 0x08, 1]);
        let compare = pb::Compare {
            range_end: Bytes::from_static(b"x"),
            ..Default::default()
        };
        assert_eq!(compare.encode_to_vec(), [0x82, 0x04, 1, b'x']);
        let request = pb::InternalRaftRequest {
            header: Some(pb::RequestHeader {
                id: 7,
                ..Default::default()
            }),
            ..Default::default()
        };
        assert_eq!(request.encode_to_vec(), [0xa2, 0x06, 2, 0x08, 7]);
    }
}
