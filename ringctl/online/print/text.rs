//! Builds the lines of the `simple` and `fields` formats. Keys and values need not be UTF-8.

use crate::go;
use ringd_client::proto::{KeyValue, ResponseHeader};
use std::fmt::Display;
use std::io::Write;

pub struct TextOutputBuffer {
    bytes: Vec<u8>,
    is_hex: bool,
    is_value_only: bool,
}

impl TextOutputBuffer {
    pub(super) fn new(is_hex: bool, is_value_only: bool) -> TextOutputBuffer {
        TextOutputBuffer {
            bytes: Vec::new(),
            is_hex,
            is_value_only,
        }
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    pub(super) fn bytes(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    pub(super) fn push(&mut self, bytes: impl AsRef<[u8]>) -> &mut TextOutputBuffer {
        self.bytes.extend_from_slice(bytes.as_ref());
        self
    }

    pub(super) fn line(&mut self, bytes: impl AsRef<[u8]>) {
        self.push(bytes).push("\n");
    }

    /// A key and its value in the `simple` format.
    pub(super) fn key_value(&mut self, kv: &KeyValue) {
        for bytes in [&kv.key, &kv.value].into_iter().skip(self.is_value_only.into()) {
            match self.is_hex {
                true => {
                    let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
                    self.bytes.extend(
                        bytes
                            .iter()
                            .flat_map(|byte| [b'\\', b'x', digit(byte >> 4), digit(byte & 15)]),
                    );
                    self.push("\n");
                }
                false => self.line(bytes),
            }
        }
    }

    pub(super) fn field(&mut self, name: impl Display, value: impl Display) {
        // Writing to a vector cannot fail.
        let _ = writeln!(self.bytes, "\"{name}\" : {value}");
    }

    pub(super) fn quoted_field(&mut self, name: impl Display, value: impl AsRef<[u8]>) {
        self.field(name, go::quote(value));
    }

    /// Prints a member or cluster ID as a line of the `fields` format, in hexadecimal with `--hex`.
    pub(super) fn id_field(&mut self, name: &str, id: u64) {
        match self.is_hex {
            true => self.field(name, format_args!("{id:x}")),
            false => self.field(name, id),
        }
    }

    pub(super) fn lease_field(&mut self, name: impl Display, id: i64) {
        match self.is_hex {
            true => self.field(name, go::lease_id(id)),
            false => self.field(name, id),
        }
    }

    pub(super) fn header(&mut self, header: &Option<ResponseHeader>) {
        let header = header.unwrap_or_default();
        self.id_field("ClusterID", header.cluster_id);
        self.id_field("MemberID", header.member_id);
        if header.revision > 0 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    /// A key and its value in the `fields` format. `prefix` starts each field name.
    pub(super) fn key_value_fields(&mut self, prefix: &str, kv: &KeyValue) {
        self.quoted_field(format_args!("{prefix}Key"), &kv.key);
        self.field(format_args!("{prefix}CreateRevision"), kv.create_revision);
        self.field(format_args!("{prefix}ModRevision"), kv.mod_revision);
        self.field(format_args!("{prefix}Version"), kv.version);
        self.quoted_field(format_args!("{prefix}Value"), &kv.value);
        self.lease_field(format_args!("{prefix}Lease"), kv.lease);
    }
}
