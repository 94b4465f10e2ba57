//! Assigns calls to flows, applies rate limits, and records how long calls have waited.

use crate::core::CallParts;
use crate::core::call::caller::Caller;
use crate::core::keyed::KeyedRequest;
use crate::error;
use ringd_flow::Flow;
use ringd_grpc_server::Net;
use ringd_log_core::mailbox::messages::RequestDropReason;
use ringd_reactor::serve;
use ringd_rpc::grpc::Status;

impl CallParts<'_> {
    /// Assigns a request, and the connection that is being read, to the flow of its user and `key`.
    pub(crate) fn classify(&mut self, caller: Caller, key: &[u8]) -> Flow {
        let Some(state) = self.calls.get_mut(caller) else {
            return Flow::default();
        };
        if state.credentials.token.is_some() {
            self.authenticator
                .verify_token(&state.credentials, self.reads.index.pin().view());
        }
        state.flow = self.env.settings.flow.policy.classify(state.known_user(), key);
        serve::set_flow(state.flow);
        state.flow
    }

    /// Classifies a decoded KV request of `bytes`, and fails if it exceeds a rate limit.
    pub(crate) fn admit_keyed(
        &mut self,
        net: &Net,
        caller: Caller,
        request: KeyedRequest<'_>,
        bytes: usize,
    ) -> Result<(), Status> {
        let key = request.main_key();
        self.classify(caller, key);
        if self.observers.load.is_active() {
            self.calls.slow_log.prefixes.set_main_key(caller.tag as usize, key);
        }
        self.check_rate(net, caller, request, bytes)
    }

    /// Whether this member's users and roles permit a request.
    pub(crate) fn is_permitted(&self, caller: Caller, request: KeyedRequest<'_>) -> bool {
        let pinned = self.reads.index.pin();
        pinned.view().permissions.as_ref().is_none_or(|permissions| {
            let user = self.auth(caller).principal(permissions);
            user.is_ok_and(|user| request.is_permitted(user))
        })
    }

    /// Counts a classified request of `bytes` against the rate limits, and fails if it exceeds one.
    pub(crate) fn check_rate(
        &self,
        net: &Net,
        caller: Caller,
        request: KeyedRequest<'_>,
        bytes: usize,
    ) -> Result<(), Status> {
        let Some(state) = self
            .calls
            .get(caller)
            .filter(|_| self.env.settings.flow.policy.has_rate_limits())
        else {
            return Ok(());
        };
        let mut is_permitted = true;
        if let Some(permissions) = &self.reads.index.pin().view().permissions {
            // The call will fail, and whoever holds an outdated token must not use up its user's rate.
            let Ok(user) = self.auth(caller).principal(permissions) else {
                return Ok(());
            };
            is_permitted = request.is_permitted(user);
        }
        // A request that will be denied must not use up the rate of a prefix that belongs to others.
        let counts_for = |prefix: &[u8]| is_permitted && request.counts_for(prefix);
        let now = self.env.log_core_time(net);
        self.refuse_unless(
            self.env
                .settings
                .flow
                .policy
                .admit(state.known_user(), &counts_for, bytes, now),
        )
    }

    /// Like [`Self::check_rate`], for a proposal that names no key.
    pub(in crate::core) fn check_keyless_rate(&self, net: &Net, caller: Caller, bytes: usize) -> Result<(), Status> {
        let Some(state) = self
            .calls
            .get(caller)
            .filter(|_| self.env.settings.flow.policy.has_rate_limits())
        else {
            return Ok(());
        };
        let now = self.env.log_core_time(net);
        self.refuse_unless(
            self.env
                .settings
                .flow
                .policy
                .admit_keyless(state.known_user(), bytes, now),
        )
    }

    fn refuse_unless(&self, is_within_rate: bool) -> Result<(), Status> {
        if is_within_rate {
            return Ok(());
        }
        self.env.metrics.rate_limited.add(1);
        Err(error::dropped(RequestDropReason::TooManyRequests))
    }
}
