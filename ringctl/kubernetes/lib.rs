//! Kubernetes' storage conventions: how the apiserver names and encodes its objects, and how they depend on each
//! other. Nothing here contacts a cluster.

#![deny(clippy::print_stderr)]
#![warn(unreachable_pub)]

mod cbor;
pub mod cluster_scoped;
pub mod compression;
pub mod diff;
pub mod encoding;
pub mod json;
pub mod keys;
mod limits;
pub mod object;
mod protobuf;
pub mod recovery;
mod schema;
mod served;
mod sink;
pub mod stages;
pub mod stored;
mod wire;
pub mod writer;
mod yaml;
mod yaml_scalar;
