//! Decides whether a call is served, and when: authentication, authorization, admission and flows.

pub(super) mod admission;
pub(super) mod authn;
pub(super) mod confirm;
pub(super) mod credentials;
pub(super) mod delayed;
pub(super) mod flows;
pub(super) mod password_job;
