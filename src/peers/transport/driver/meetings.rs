//! Compares this member's lineage with that of each process which it meets, and reports the meeting to the log core
//! (safety rule 72).

use super::TransportState;
use super::dial::DialError;
use crate::transport::identity::{field, parse_id};
use ringd_log_core::lineage::{Contact, Meeting, Mismatch, Standing};
use ringd_rpc::http::http1::client::ResponseHead;
use std::io;

impl TransportState {
    /// Fails if the lineages keep this member and the peer `id` apart.
    pub(super) fn check_lineage(&self, id: u64, standing: Standing) -> Result<(), Mismatch> {
        let result = self.local.standing.get().admits(&standing);
        if result.is_err() || id == self.local.member_id {
            self.report(id, Contact::Peer, standing);
        }
        result
    }

    /// Reports a process whose messages are not passed on. It is met again, so the report is safe to drop.
    pub(super) fn report(&self, id: u64, contact: Contact, standing: Standing) {
        self.sink.met(Meeting {
            id,
            contact,
            standing,
            is_admitted: false,
        });
    }

    /// Reports a peer that has addressed this member by its ID. Returns false if the log core cannot take the report,
    /// and so must not get the peer's messages.
    pub(super) fn report_admitted(&self, id: u64, standing: Standing) -> bool {
        self.sink.met(Meeting {
            id,
            contact: Contact::Peer,
            standing,
            is_admitted: true,
        })
    }

    /// Whether a response is from a member of this cluster; `None` if it is from no member at all.
    pub(super) fn is_same_cluster(&self, head: &ResponseHead) -> Option<bool> {
        let id = parse_id(head.get(&field::CLUSTER_ID.to_ascii_lowercase())?)?;
        Some(id == self.local.cluster_id)
    }

    /// Handles the standing in the response to a request for a stream from the peer `id`. Fails if the peer has opened
    /// a stream that must not be read.
    pub(super) fn meet_responder(&self, id: u64, head: &ResponseHead) -> Result<(), DialError> {
        let standing = standing_of(head);
        if head.status != 200 {
            match self.is_same_cluster(head) {
                Some(true) if standing.member_id != 0 => drop(self.check_lineage(standing.member_id, standing)),
                Some(false) => self.report(id, Contact::OtherCluster, standing),
                _ => {}
            }
            return Ok(());
        }
        self.check_lineage(id, standing.clone()).map_err(DialError::Lineage)?;
        if !self.report_admitted(id, standing) {
            return Err(io::Error::other("receiving buffer is full").into());
        }
        Ok(())
    }
}

pub(super) fn standing_of(head: &ResponseHead) -> Standing {
    Standing::decode(head.get(&field::LINEAGE.to_ascii_lowercase()))
}
