//! Keeps the kubelet from killing a member that has started, but is out of service.
//!
//! kubeadm's startup probe has the URL of its readiness probe. A restart cures neither a full quota nor a difference
//! from the quorum, and it costs a vote and interrupts a repair. The kubelet sends no readiness probe before the
//! startup probe has passed, so one success ends the startup, and the pod still does not become ready.

use super::response::{ListenerRole, Response};
use ringd_rpc::http::http1;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether a probe has passed in this process, on any serve core.
static HAS_PASSED: AtomicBool = AtomicBool::new(false);

/// Whether a request is sent as kubeadm's probes are. A pod behind a Service is probed at its own address instead.
pub(super) fn is_kubeadms(role: ListenerRole, client: Option<SocketAddr>, request: &http1::Request) -> bool {
    role == ListenerRole::Metrics
        && client.is_some_and(|client| client.ip().to_canonical().is_loopback())
        && request
            .get("user-agent")
            .is_some_and(|agent| agent.starts_with(b"kube-probe/"))
}

/// Lets the first such probe for readiness pass if the member `is_excused`. The body still has the failures.
pub(super) fn excuse(response: &mut Response, is_excused: bool) {
    if (response.status == 200 || is_excused) && !HAS_PASSED.swap(true, Ordering::Relaxed) {
        response.status = 200;
    }
}
