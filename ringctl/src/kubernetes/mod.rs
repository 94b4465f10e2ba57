//! Kubernetes' storage conventions: how the apiserver names and encodes its objects, and how they depend on each
//! other. Nothing here contacts a cluster.

mod cbor;
pub(crate) mod cluster_scoped;
pub(crate) mod compression;
pub(crate) mod diff;
pub(crate) mod encoding;
pub(crate) mod json;
pub(crate) mod keys;
mod limits;
pub(crate) mod object;
mod protobuf;
pub(crate) mod recovery;
mod schema;
mod served;
mod sink;
pub(crate) mod stages;
pub(crate) mod stored;
mod wire;
pub(crate) mod writer;
mod yaml;
mod yaml_scalar;
