//! The output of `put`, `del`, `txn` and `watch`.

use super::Output;
use super::text::TextOutputBuffer;
use crate::json::{Json, JsonObjectBuilder};
use prost::Message;
use ringctl_kubernetes::stored::Documents;
use ringd_client::proto::event::EventType;
use ringd_client::proto::response_op::Response;
use ringd_client::proto::{DeleteRangeResponse, Event, KeyValue, PutResponse, TxnResponse, WatchResponse};

impl Json for KeyValue {
    fn to_json(&self) -> String {
        let capacity = (self.key.len() + self.value.len()) * 4 / 3 + 160;
        (JsonObjectBuilder::with_capacity(capacity).optional("key", &self.key))
            .optional("create_revision", &self.create_revision)
            .optional("mod_revision", &self.mod_revision)
            .optional("version", &self.version)
            .optional("value", &self.value)
            .optional("lease", &self.lease)
            .finish()
    }
}

impl Json for Event {
    fn to_json(&self) -> String {
        (JsonObjectBuilder::new().optional("type", &self.r#type))
            .optional("kv", &self.kv)
            .optional("prev_kv", &self.prev_kv)
            .finish()
    }
}

impl Json for dyn Output + '_ {
    fn to_json(&self) -> String {
        self.json(false)
    }
}

/// An empty value is left out, because `--keys-only` and deletions give one too.
pub(super) fn push_document(documents: &mut Documents, label: &str, kv: &KeyValue) {
    let value = Some(&kv.value[..]).filter(|value| !value.is_empty());
    documents.push(&kv.key, &format!("{label}revision {}", kv.mod_revision), value);
}

impl Output for PutResponse {
    fn simple(&self, text: &mut TextOutputBuffer) {
        text.line("OK");
        self.prev_kv.iter().for_each(|kv| text.key_value(kv));
    }

    fn json(&self, _: bool) -> String {
        (JsonObjectBuilder::with_header(&self.header).optional("prev_kv", &self.prev_kv)).finish()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        text.header(&self.header);
        self.prev_kv.iter().for_each(|kv| text.key_value_fields("Prev", kv));
        Some(())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Output for DeleteRangeResponse {
    fn simple(&self, text: &mut TextOutputBuffer) {
        text.line(self.deleted.to_string());
        self.prev_kvs.iter().for_each(|kv| text.key_value(kv));
    }

    fn json(&self, _: bool) -> String {
        (JsonObjectBuilder::with_header(&self.header).optional("deleted", &self.deleted))
            .optional("prev_kvs", &self.prev_kvs)
            .finish()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        text.header(&self.header);
        text.field("Deleted", self.deleted);
        self.prev_kvs.iter().for_each(|kv| text.key_value_fields("Prev", kv));
        Some(())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

/// The responses to a transaction's operations, each with its JSON field name.
fn operations(txn: &TxnResponse) -> impl Iterator<Item = (&'static str, &dyn Output)> {
    let responses = txn.responses.iter().filter_map(|operation| operation.response.as_ref());
    responses.map(|response| match response {
        Response::ResponseRange(range) => ("response_range", range as &dyn Output),
        Response::ResponsePut(put) => ("response_put", put as &dyn Output),
        Response::ResponseDeleteRange(delete) => ("response_delete_range", delete as &dyn Output),
        Response::ResponseTxn(txn) => ("response_txn", txn as &dyn Output),
    })
}

impl Output for TxnResponse {
    fn simple(&self, text: &mut TextOutputBuffer) {
        text.line(if self.succeeded { "SUCCESS" } else { "FAILURE" });
        for (_, response) in operations(self) {
            text.line("");
            response.simple(text);
        }
    }

    fn json(&self, _: bool) -> String {
        let responses = operations(self).map(|(name, response)| JsonObjectBuilder::new().field(name, response));
        let responses: Vec<JsonObjectBuilder> = responses
            .map(|inner| JsonObjectBuilder::new().field("Response", &inner))
            .collect();
        (JsonObjectBuilder::with_header(&self.header).optional("succeeded", &self.succeeded))
            .optional("responses", &responses)
            .finish()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        text.header(&self.header);
        text.field("Succeeded", self.succeeded);
        operations(self).try_for_each(|(_, response)| response.fields(text))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Output for WatchResponse {
    fn simple(&self, text: &mut TextOutputBuffer) {
        for event in &self.events {
            text.line(event.r#type().as_str_name());
            event.prev_kv.iter().chain(&event.kv).for_each(|kv| text.key_value(kv));
        }
    }

    fn json(&self, _: bool) -> String {
        (JsonObjectBuilder::new().field("Header", &self.header.unwrap_or_default()))
            .field("Events", &self.events)
            .field("CompactRevision", &self.compact_revision)
            .field("Canceled", &self.canceled)
            .field("Created", &self.created)
            .field("CancelReason", &self.cancel_reason)
            .finish()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        text.header(&self.header);
        for event in &self.events {
            text.field("Type", event.r#type().as_str_name());
            event.prev_kv.iter().for_each(|kv| text.key_value_fields("Prev", kv));
            event.kv.iter().for_each(|kv| text.key_value_fields("", kv));
        }
        Some(())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        let printed = WatchResponse {
            header: Some(self.header.unwrap_or_default()),
            events: self.events.clone(),
            compact_revision: self.compact_revision,
            canceled: self.canceled,
            created: self.created,
            ..WatchResponse::default()
        };
        Some(printed.encode_to_vec())
    }

    fn yaml(&self) -> Option<Documents> {
        let mut documents = Documents::default();
        for event in &self.events {
            let label = match event.r#type() {
                EventType::Put => "put at ",
                EventType::Delete => "delete at ",
            };
            (event.prev_kv.iter()).for_each(|kv| push_document(&mut documents, "previous value of ", kv));
            event.kv.iter().for_each(|kv| push_document(&mut documents, label, kv));
        }
        Some(documents)
    }
}
