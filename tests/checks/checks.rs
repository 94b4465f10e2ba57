//! Checks on the repository's sources and documents: `cargo test --package ringd-checks`.
//!
//! Rules that rustc or clippy can enforce (`unsafe`, `unwrap`, function length) are lints instead: see each `lib.rs`,
//! `Cargo.toml` and `clippy.toml`.

mod cycles;
mod doctor;
mod documents;
mod layering;
mod references;
mod runbooks;
mod sources;
mod syntax;
mod tidy;
mod tiers;
mod unused;
