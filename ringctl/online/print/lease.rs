//! The output of the `lease` commands.
//!
//! etcd's Go client embeds the header in its lease responses. So the header's fields are at the top level of the JSON,
//! and the `protobuf` format is only the header.

use super::Output;
use super::text::TextOutputBuffer;
use crate::go::lease_id;
use crate::json::{JsonArray, JsonObjectBuilder};
use prost::Message;
use ringd_client::proto::{
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseTimeToLiveResponse, ResponseHeader,
};

pub struct LeaseDetails {
    pub response: LeaseTimeToLiveResponse,
    pub lists_keys: bool,
}

fn object(header: Option<ResponseHeader>) -> JsonObjectBuilder {
    JsonObjectBuilder::extending(&header.unwrap_or_default())
}

fn encode(header: Option<ResponseHeader>) -> Option<Vec<u8>> {
    Some(header.unwrap_or_default().encode_to_vec())
}

fn lease_fields(text: &mut TextOutputBuffer, header: &Option<ResponseHeader>, id: i64, ttl: i64) -> Option<()> {
    text.header(header);
    text.lease_field("ID", id);
    text.field("TTL", ttl);
    Some(())
}

impl Output for LeaseGrantResponse {
    fn simple(&self, text: &mut TextOutputBuffer) {
        text.line(format!("lease {} granted with TTL({}s)", lease_id(self.id), self.ttl));
    }

    fn json(&self, _: bool) -> String {
        let lease = object(self.header).field("ID", &self.id).field("TTL", &self.ttl);
        lease.field("Error", &self.error).finish()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        lease_fields(text, &self.header, self.id, self.ttl)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(self.header)
    }
}

impl Output for LeaseKeepAliveResponse {
    fn simple(&self, text: &mut TextOutputBuffer) {
        text.line(format!("lease {} keepalived with TTL({})", lease_id(self.id), self.ttl));
    }

    fn json(&self, _: bool) -> String {
        (object(self.header).field("ID", &self.id).field("TTL", &self.ttl)).finish()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        lease_fields(text, &self.header, self.id, self.ttl)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(self.header)
    }
}

impl Output for LeaseDetails {
    fn simple(&self, text: &mut TextOutputBuffer) {
        let lease = &self.response;
        text.push(format!("lease {} ", lease_id(lease.id)));
        if lease.granted_ttl == 0 && lease.ttl == -1 {
            return text.line("already expired");
        }
        text.push(format!(
            "granted with TTL({}s), remaining({}s)",
            lease.granted_ttl, lease.ttl
        ));
        if self.lists_keys {
            text.push(", attached keys([").push(lease.keys.join(&b' ')).push("])");
        }
        text.line("");
    }

    fn json(&self, _: bool) -> String {
        let lease = &self.response;
        (object(lease.header).field("id", &lease.id).field("ttl", &lease.ttl))
            .field("granted-ttl", &lease.granted_ttl)
            .field("keys", &lease.keys)
            .finish()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        let lease = &self.response;
        lease_fields(text, &lease.header, lease.id, lease.ttl)?;
        text.field("GrantedTTL", lease.granted_ttl);
        lease.keys.iter().for_each(|key| text.quoted_field("Key", key));
        Some(())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(self.response.header)
    }
}

impl Output for LeaseLeasesResponse {
    fn simple(&self, text: &mut TextOutputBuffer) {
        text.line(format!("found {} leases", self.leases.len()));
        self.leases.iter().for_each(|lease| text.line(lease_id(lease.id)));
    }

    fn json(&self, _: bool) -> String {
        let leases = self
            .leases
            .iter()
            .map(|lease| JsonObjectBuilder::new().field("id", &lease.id));
        object(self.header)
            .field("leases", &JsonArray(leases.collect()))
            .finish()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        text.header(&self.header);
        self.leases.iter().for_each(|lease| text.lease_field("ID", lease.id));
        Some(())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(self.header)
    }
}
