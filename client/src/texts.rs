//! The words by which the errors of a connection name their cause. They reach a caller only as the text of a gRPC
//! status, and ringctl adds the remedy.

/// The certificate by which the client verifies the server.
pub const CA_CERTIFICATE: &str = "CA certificate";
/// The certificate that the client presents.
pub const CLIENT_CERTIFICATE: &str = "client certificate";
/// The server has refused the connection as a joining member does, but other causes look the same.
pub const MAY_BE_WAITING: &str = "may be waiting for its peers";
