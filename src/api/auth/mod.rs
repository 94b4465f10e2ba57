//! The cryptography behind authentication: JWTs, password hashes and the proof of a joining member.
//!
//! `core::access::authn` identifies the user of a call with these, and `services::auth` implements the Auth service.

pub mod join_proof;
pub mod jwt;
pub mod passwords;
