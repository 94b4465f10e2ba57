//! How a joining member proves that it knows root's password, without sending it (safety rule 65).
//!
//! The leader sends the cost and the salt of root's bcrypt hash. The joining member computes that hash from its
//! password, and signs its request with it. A recorded proof fits no other request, so it admits no other member or
//! URL. It is no credential for a client, and testing a guess against it costs a bcrypt hash.

use aws_lc_rs::{constant_time, hmac};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bcrypt::{HashParts, Version};
use ringd_log_core::assembly::presence::Applicant;
use serde::{Deserialize, Serialize};

/// The public parameters of root's hash.
#[derive(Serialize, Deserialize)]
pub struct Challenge {
    cost: u32,
    salt: [u8; 16],
}

impl Challenge {
    /// The proof for a request of `applicant`, or `None` if the cost is invalid. This computes a bcrypt hash.
    pub fn prove(&self, password: &str, applicant: &Applicant) -> Option<String> {
        let hash = bcrypt::hash_with_salt(password, self.cost, self.salt).ok()?;
        Some(RootHash(hash).sign(applicant))
    }
}

/// The bcrypt hash of root's password.
pub(crate) struct RootHash(HashParts);

impl RootHash {
    /// `None` if the stored hash is malformed, and so matches no password.
    pub(crate) fn parse(stored: &[u8]) -> Option<RootHash> {
        str::from_utf8(stored).ok()?.parse().ok().map(RootHash)
    }

    pub(crate) fn challenge(&self) -> Challenge {
        Challenge {
            cost: self.0.get_cost(),
            salt: self.0.get_salt_raw(),
        }
    }

    pub(crate) fn accepts(&self, proof: &str, applicant: &Applicant) -> bool {
        constant_time::verify_slices_are_equal(self.sign(applicant).as_bytes(), proof.as_bytes()).is_ok()
    }

    fn sign(&self, applicant: &Applicant) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.0.format_for_version(Version::TwoA).as_bytes());
        let Applicant { cluster_id, id, seat } = applicant;
        let message = serde_json::json!(["ringd join", cluster_id, id, seat.name, seat.peer_urls]);
        STANDARD.encode(hmac::sign(&key, message.to_string().as_bytes()))
    }
}
