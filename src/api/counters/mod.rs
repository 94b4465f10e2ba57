//! The metrics that the serve cores count. They are in a shared [`Registry`], so that any core can serve a scrape.
//! `http::metrics` has their names and descriptions.

mod clients;
mod prefixes;
mod registry;
mod scrub;

pub use prefixes::{KeyPrefixCounters, KeyPrefixMetrics, PREFIX_METHODS, PerCoreKeyPrefixMetrics};
pub use registry::{CODES, CoreMetrics, MethodMetrics, Registry};
pub use scrub::ScrubMetrics;
