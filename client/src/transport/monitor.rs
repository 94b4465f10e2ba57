//! The task that keeps one endpoint connected and tracks its health.
//!
//! A healthy endpoint is probed only when a call on it stalls or fails, so an idle client sends nothing. An unhealthy
//! one is probed until it recovers. A probe is a gRPC health check with the require-leader flag: it needs no token,
//! and both ringd and etcd refuse it on a learner and on a member without a leader.
//!
//! An endpoint may be a proxy that gives each connection to another member. So a degraded endpoint is also dialed
//! again, and a healthy connection replaces the degraded one, which serves what it can until then.

use super::dialer::{Connection, Dialer};
use super::slot::{EndpointHandle, EndpointHealth, Slot};
use super::{AttemptFailure, Exchange, decode};
use crate::limits::{PROBE_TIMEOUT, RECONNECT_DELAYS, REDIAL_DELAYS, STALL_DELAY};
use crate::{Code, Reason, backoff::Backoff};
use bytes::Bytes;
use std::{pin::pin, sync::Arc};
use tokio::{sync::watch, task::JoinHandle, time::timeout};

pub(crate) const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";
/// The frame of an empty message, such as a `HealthCheckRequest` for the whole server.
pub(crate) const EMPTY_REQUEST: Bytes = Bytes::from_static(&[0; 5]);
const NOT_SERVING: i32 = 2;

#[derive(Clone, prost::Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

pub(super) struct HealthMonitor {
    pub dialer: Arc<Dialer>,
    pub handle: Arc<EndpointHandle>,
    pub slots: watch::Sender<Vec<Slot>>,
}

/// A connection that has responded to its first probe.
struct Probed {
    connection: Arc<Connection>,
    health: EndpointHealth,
    closed: JoinHandle<()>,
}

impl HealthMonitor {
    pub(crate) async fn run(self) {
        let mut backoff = Backoff::new(RECONNECT_DELAYS);
        loop {
            let problem = match self.connect().await {
                Ok(probed) => {
                    backoff.reset();
                    self.serve(probed).await
                }
                Err(problem) => problem,
            };
            tracing::debug!(
                endpoint = self.handle.target.endpoint.text,
                problem,
                "endpoint is down; reconnecting"
            );
            self.update(|slot| std::mem::replace(&mut slot.connection, Err(problem)).is_ok());
            backoff.wait().await;
        }
    }

    /// Connects, and waits for a first response. The kernel accepts connections for a paused process, and a TLS 1.3
    /// server rejects a client certificate after the handshake; a write sent there would have an unknown outcome.
    async fn connect(&self) -> Result<Probed, String> {
        let target = &self.handle.target;
        let connecting = async {
            let dialed = self.dialer.dial(target).await;
            let (connection, closed) = dialed.map_err(|error| self.dialer.explain_error(target, &error))?;
            let connection = Arc::new(connection);
            let health = probe(&connection)
                .await
                .map_err(|problem| self.dialer.explain_refusal(target, &connection, problem))?;
            Ok(Probed {
                connection,
                health,
                closed,
            })
        };
        let connected = timeout(self.dialer.timeout(), connecting).await;
        connected.unwrap_or_else(|_| Err(self.no_response()))
    }

    /// Dials again, and keeps the connection only if its member is healthy.
    async fn redial(&self) -> Option<Probed> {
        let probed = self.connect().await.ok()?;
        (probed.health == EndpointHealth::Healthy).then_some(probed)
    }

    /// Gives the balancer this connection, and later any that is better. Returns why the last one has failed.
    async fn serve(&self, mut probed: Probed) -> String {
        // Calls are waiting, and a write cannot leave a member that holds it while it catches up.
        if probed.health == EndpointHealth::Degraded
            && let Ok(Some(healthy)) = timeout(STALL_DELAY, self.redial()).await
        {
            probed = healthy;
        }
        loop {
            self.update(|slot| {
                (slot.connection, slot.health) = (Ok(probed.connection.clone()), probed.health);
                true
            });
            probed = tokio::select! {
                _ = &mut probed.closed => return "the connection was closed".to_string(),
                problem = self.track_health(&probed.connection, probed.health) => return problem,
                healthy = self.redial_while_degraded() => healthy,
            };
        }
    }

    /// Completes with a healthy connection that was dialed while the current one was degraded.
    async fn redial_while_degraded(&self) -> Probed {
        let is_own = |slot: &Slot| Arc::ptr_eq(&slot.handle, &self.handle);
        let is_degraded = |slots: &Vec<Slot>| {
            let mut slots = slots.iter();
            slots.any(|slot| is_own(slot) && slot.health == EndpointHealth::Degraded)
        };
        let mut changes = self.slots.subscribe();
        let mut backoff = Backoff::new(REDIAL_DELAYS);
        loop {
            // Waiting cannot fail while `self` holds the channel's sender.
            let _ = changes.wait_for(is_degraded).await;
            // The first delay outlasts most elections.
            backoff.wait().await;
            if !is_degraded(&changes.borrow()) {
                backoff.reset();
            } else if let Some(healthy) = self.redial().await {
                return healthy;
            }
        }
    }

    /// Tracks the endpoint's health until the connection should be replaced, and returns the reason.
    async fn track_health(&self, connection: &Arc<Connection>, mut health: EndpointHealth) -> String {
        let mut backoff = Backoff::new(RECONNECT_DELAYS);
        loop {
            if health == EndpointHealth::Healthy {
                backoff.reset();
                self.handle.probe_requested.notified().await;
            }
            let mut probing = pin!(probe(connection));
            let mut result = timeout(PROBE_TIMEOUT, &mut probing).await;
            if result.is_err() {
                self.set_health(EndpointHealth::Unresponsive);
                result = timeout(self.dialer.timeout(), probing).await;
            }
            health = match result {
                Ok(Ok(health)) => health,
                Ok(Err(problem)) => return problem,
                Err(_) => return self.no_response(),
            };
            self.set_health(health);
            backoff.wait().await;
        }
    }

    fn no_response(&self) -> String {
        format!("no response within {:?}", self.dialer.timeout())
    }

    fn set_health(&self, health: EndpointHealth) {
        self.update(|slot| std::mem::replace(&mut slot.health, health) != health);
    }

    /// Updates this endpoint's state in the balancer. `change` returns whether waiting calls need to be woken.
    fn update(&self, change: impl FnOnce(&mut Slot) -> bool) {
        self.slots.send_if_modified(|slots| {
            slots
                .iter_mut()
                .find(|slot| Arc::ptr_eq(&slot.handle, &self.handle))
                .is_some_and(change)
        });
    }
}

async fn probe(connection: &Arc<Connection>) -> Result<EndpointHealth, String> {
    let mut exchange = Exchange::new(connection.clone(), HEALTH_CHECK);
    exchange.checks_leader = true;
    let is_degraded = match exchange.unary(EMPTY_REQUEST).await.and_then(decode) {
        Ok(HealthCheckResponse { status }) => status == NOT_SERVING,
        // Other errors, such as that of a proxy without a health service, say nothing about the member.
        Err(AttemptFailure::Status(status) | AttemptFailure::Oversized(status)) => {
            status.code() == Code::Unavailable
                || Reason::from_message(status.message()) == Some(Reason::NotSupportedForLearner)
        }
        Err(AttemptFailure::Unsent(status) | AttemptFailure::Interrupted(status)) => {
            return Err(status.message().to_string());
        }
    };
    Ok(if is_degraded {
        EndpointHealth::Degraded
    } else {
        EndpointHealth::Healthy
    })
}
