//! The network between `ringctl` and one site. A request that has been sent may arrive after its caller has timed out
//! or died.

use super::site::{Site, decoded};
use crate::format::BackedUpAuthStatus;
use crate::limits::STANDBY_CALL_TIMEOUT;
use crate::run::cluster::{ClusterStatus, Database, Download, Member, Watch};
use crate::run::connection::Connection;
use crate::run::fences;
use crate::{Error, Result};
use async_trait::async_trait;
use rand::RngExt;
use rand::rngs::StdRng;
use ringd_client::proto::admin::standby_change_request::Action;
use ringd_client::proto::admin::{Fence, StandbyChangeRequest};
use ringd_client::proto::alarm_request::AlarmAction;
use ringd_client::proto::{AlarmRequest, AuthStatusRequest, RangeResponse, WatchCreateRequest, WatchResponse};
use ringd_client::{Request, Status};
use ringd_state_machine::state::StateError;
use ringd_state_machine::state::standby::StandbyError;
use std::cell::{Cell, Ref, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The longest delay of a request, or of a response.
pub(super) const DELAY_MAX: Duration = Duration::from_secs(15);

/// A request that changes which cluster accepts writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoleChange {
    Standby(Action),
    Alarm(AlarmAction),
}

pub(crate) struct Network {
    random: RefCell<StdRng>,
    /// The share of the role changes, and of their responses, that are delayed.
    pub delay_rate: Cell<f64>,
    /// The site that `ringctl` cannot reach, although clients can.
    pub partitioned: Cell<Option<usize>>,
    /// The next such request waits for `release`.
    pub hold: Cell<Option<RoleChange>>,
    pub release: Notify,
    pub sites: [RefCell<Site>; 3],
}

#[derive(Clone)]
pub(crate) struct Link {
    network: Rc<Network>,
    site: usize,
    timeout: Duration,
}

struct LinkWatch {
    link: Link,
    /// The next revision to deliver; `None` for a watch of a key that is never written.
    next: Option<i64>,
}

impl RoleChange {
    fn of(name: &str, request: &[u8]) -> Option<RoleChange> {
        let change = match name {
            "StandbyChangeRequest" => RoleChange::Standby(decoded::<StandbyChangeRequest>(request).action()),
            "AlarmRequest" => RoleChange::Alarm(decoded::<AlarmRequest>(request).action()),
            _ => return None,
        };
        (change != RoleChange::Alarm(AlarmAction::Get)).then_some(change)
    }
}

impl Network {
    pub(super) fn new(random: StdRng, sites: [Site; 3]) -> Rc<Network> {
        Rc::new(Network {
            random: random.into(),
            delay_rate: Cell::new(0.0),
            partitioned: Cell::new(None),
            hold: Cell::new(None),
            release: Notify::new(),
            sites: sites.map(RefCell::new),
        })
    }

    pub(super) fn link(self: &Rc<Self>, site: usize) -> Link {
        Link {
            network: self.clone(),
            site,
            timeout: STANDBY_CALL_TIMEOUT,
        }
    }

    fn latency(&self, may_be_delayed: bool) -> Duration {
        let mut random = self.random.borrow_mut();
        let is_delayed = may_be_delayed && random.random_bool(self.delay_rate.get());
        let longest = if is_delayed {
            DELAY_MAX
        } else {
            Duration::from_millis(20)
        };
        random.random_range(Duration::from_millis(1)..longest)
    }
}

fn timed_out() -> ringd_client::Error {
    ringd_client::Error::Unavailable(Status::deadline_exceeded("timed out"))
}

impl Link {
    fn site(&self) -> &RefCell<Site> {
        &self.network.sites[self.site]
    }

    fn is_up(&self) -> bool {
        self.network.partitioned.get() != Some(self.site) && !self.site().borrow().is_stopped
    }

    async fn reach(&self) -> ringd_client::Result<Ref<'_, Site>> {
        sleep(self.network.latency(false)).await;
        if !self.is_up() {
            sleep(self.timeout).await;
            return Err(timed_out());
        }
        Ok(self.site().borrow())
    }

    async fn deliver(self, name: &str, request: Vec<u8>) -> ringd_client::Result<Vec<u8>> {
        let change = RoleChange::of(name, &request);
        if change.is_some() && self.network.hold.get() == change {
            self.network.hold.set(None);
            self.network.release.notified().await;
        }
        sleep(self.network.latency(change.is_some())).await;
        self.reach().await?;
        let result = self.site().borrow_mut().serve(name, &request);
        sleep(self.network.latency(change.is_some())).await;
        Err(ringd_client::Error::Rejected(match result {
            Ok(Some(response)) => return Ok(response),
            Ok(None) => Status::unimplemented(name),
            Err(error @ StateError::Standby(StandbyError::Invalid(_))) => Status::invalid_argument(error.to_string()),
            Err(error) => Status::failed_precondition(error.to_string()),
        }))
    }
}

impl Connection for Link {
    async fn call<R: Request + 'static>(&self, request: R) -> ringd_client::Result<R::Response> {
        let name = std::any::type_name::<R>().rsplit("::").next().unwrap();
        let delivery = tokio::task::spawn_local(self.clone().deliver(name, request.encode_to_vec()));
        let response = timeout(self.timeout, delivery).await.map_err(|_| timed_out())?;
        Ok(decoded(&response.unwrap()?))
    }

    fn endpoints(&self) -> Vec<String> {
        vec![self.endpoint()]
    }

    fn with_endpoint(&self, _: &str) -> ringd_client::Result<Link> {
        Ok(self.clone())
    }

    fn with_require_leader(&self, _: bool) -> Link {
        self.clone()
    }

    fn with_timeout(&self, timeout: Duration) -> Link {
        Link {
            timeout,
            ..self.clone()
        }
    }

    fn to_member(&self, _: &Path) -> impl Member {
        self.clone()
    }
}

#[async_trait(?Send)]
impl Member for Link {
    fn endpoint(&self) -> String {
        format!("site {}", self.site)
    }

    async fn status(&self, _: i64) -> Result<ClusterStatus> {
        let site = self.reach().await?;
        Ok(ClusterStatus {
            cluster_id: site.cluster_id,
            raft_term: 1,
            revision: site.revision(),
            compact_revision: site.compact_revision(),
        })
    }

    async fn auth_status(&self) -> Result<BackedUpAuthStatus> {
        let status = self.call(AuthStatusRequest {}).await?;
        Ok(BackedUpAuthStatus {
            auth_revision: status.auth_revision,
            auth_enabled: status.enabled,
        })
    }

    async fn fences(&self) -> Result<Vec<Fence>> {
        fences::read(self).await
    }

    /// The clients write fewer keys than the first page has.
    async fn page(&self, first: &[u8], revision: i64, _: usize) -> Result<Option<RangeResponse>> {
        let site = self.reach().await?;
        let revision = if revision == 0 { site.revision() } else { revision };
        let mut page = RangeResponse::default();
        page.header.get_or_insert_default().revision = site.revision();
        page.kvs
            .extend(site.keys(revision).filter(|pair| pair.key >= first).cloned());
        Ok((revision >= site.compact_revision()).then_some(page))
    }

    async fn watch(&self, request: WatchCreateRequest) -> Result<Box<dyn Watch>> {
        self.reach().await?;
        let next = (!request.range_end.is_empty()).then_some(request.start_revision);
        Ok(Box::new(LinkWatch {
            link: self.clone(),
            next,
        }))
    }

    async fn leases(&self) -> Result<Vec<i64>> {
        Ok(self.reach().await?.state.lessor().ids())
    }

    async fn granted_ttl(&self, lease: i64) -> Result<i64> {
        Ok(self.reach().await?.granted_ttl(lease))
    }

    async fn snapshot(&self) -> Result<Download> {
        let database: Arc<dyn Database> = Arc::new(self.reach().await?.rows());
        Ok(Box::pin(std::future::ready(Ok(database))))
    }
}

#[async_trait(?Send)]
impl Watch for LinkWatch {
    async fn next(&mut self) -> Result<WatchResponse> {
        let changed = self.link.site().borrow().changed.clone();
        loop {
            sleep(self.link.network.latency(false)).await;
            if !self.link.is_up() {
                return Err(Error::Cluster("the connection was reset".to_string()));
            }
            match self.poll() {
                Some(response) => return Ok(response),
                None => changed.notified().await,
            }
        }
    }
}

impl LinkWatch {
    fn poll(&mut self) -> Option<WatchResponse> {
        let site = self.link.site().borrow();
        let mut response = WatchResponse::default();
        match site.events(self.next?) {
            Some(events) if events.is_empty() => return None,
            Some(events) => response.events = events,
            None => response.compact_revision = site.compact_revision(),
        }
        self.next = Some(site.revision() + 1);
        Some(response)
    }
}
