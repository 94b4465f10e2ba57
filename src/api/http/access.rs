//! Keeps web pages away from the listeners, unless `--cors` allows them. A page needs no permission to send a request
//! that deletes keys, so omitting the CORS headers from the response would not be enough.

use super::response::{ListenerRole, Response};
use ringd_config::http_access::BrowserAccessPolicy;
use ringd_rpc::grpc::quote;
use ringd_rpc::http::http1::Request;

/// The response with which a listener refuses a request, if it does.
pub fn refusal(policy: &BrowserAccessPolicy, role: ListenerRole, is_tls: bool, request: &Request) -> Option<Response> {
    let host = hostname(request.host());
    if role == ListenerRole::Client && !is_tls && !policy.is_host_allowed(host) {
        return Some(misdirected(host));
    }
    // With TLS, the browser has checked the host against the member's certificate.
    let is_own_host = || is_tls || policy.is_own_host(host);
    let origin = request.get("origin");
    if role == ListenerRole::Peer {
        // A rebound page sends its GET without `Origin`, and could open a raft stream. But browsers cannot omit
        // `Accept`, which no member sends.
        let may_be_page = origin.is_some() || (request.get("accept").is_some() && !is_own_host());
        let text = "a peer URL serves no web page; send no Origin, and use an IP address or the advertised host";
        return may_be_page.then(|| Response::error(403, text));
    }
    let origin = origin?;
    // WebSocket libraries send the server's own origin.
    let authority = origin.strip_prefix(b"http://").or(origin.strip_prefix(b"https://"));
    let is_own = authority == Some(request.host()) && is_own_host();
    let is_allowed = is_own || policy.allowed_origin(Some(origin)).is_some();
    (!is_allowed).then(|| Response::error(403, "origin is not allowed by --cors"))
}

/// Strips the port like Go's `net.SplitHostPort`. A host that has no port or is malformed is returned unchanged.
fn hostname(host: &[u8]) -> &[u8] {
    let Some(colon) = host.iter().rposition(|byte| *byte == b':') else {
        return host;
    };
    let name = &host[..colon];
    let is_plain = |name: &[u8]| !name.iter().any(|byte| b"[]".contains(byte));
    match name.strip_prefix(b"[").and_then(|name| name.strip_suffix(b"]")) {
        Some(address) if is_plain(address) => address,
        None if is_plain(name) && !name.contains(&b':') => name,
        _ => host,
    }
}

/// The response to a host that is not in `--host-whitelist`, which protects against DNS rebinding.
fn misdirected(host: &[u8]) -> Response {
    let text = format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         To fix this, choose one of the following options:\n\
         - Enable TLS, then any HTTPS request will be allowed.\n\
         - Add the hostname you want to use to the whitelist in settings.\n  \
         - e.g. etcd --host-whitelist {}\n\n\
         This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n",
        quote(host)
    );
    Response::error(421, &text)
}
