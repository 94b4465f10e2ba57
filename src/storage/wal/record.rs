//! The payloads of `walpb.Record` in etcd's protobuf format, with hand-written encoders and decoders.
//!
//! The messages are proto2: fields that etcd's generated code always sets are always written, zero or not, and in the
//! order of their numbers. Unknown fields are skipped, as protobuf asks. Sources: etcd 3.7 `walpb/record.proto`,
//! `etcdserverpb/etcdserver.proto` (`Metadata`), raft 3.7 `raftpb/raft.proto`.
//!
//! A **record** is the protobuf message `walpb.Record`: `kind` = 1 (varint), `crc` = 2 (varint), `data` = 3 (bytes,
//! omitted when empty). `kind` and `crc` are always written. No checksum covers `kind`, which is a weakness of the
//! format. So recovery also refuses an entry that reads like a hard state, and the reverse. The kinds and their data:
//!
//! * 1 metadata: `NodeID` = 1, `ClusterID` = 2, always written.
//! * 2 entry: `raftpb.Entry`: `Type` = 1, `Term` = 2, `Index` = 3 always written, `Data` = 4 unless empty.
//! * 3 hard state: `raftpb.HardState`: `term` = 1, `vote` = 2, `commit` = 3, always written.
//! * 4 checksum: empty, or one of ringd's extensions.
//! * 5 snapshot: `walpb.Snapshot`: `index` = 1, `term` = 2 always written, `conf_state` = 3 whenever index > 0.

use bytes::Bytes;
use ringd_wire_format::DELTA_TAG;
use ringd_wire_format::protobuf::{Fields, ProtobufError, Value};
use ringd_wire_format::varint::put_varint;

/// The type field of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RecordKind {
    /// A [`Metadata`] record, in the header of every segment.
    Metadata = 1,
    /// A raft log [`Entry`].
    Entry = 2,
    /// Raft's [`HardState`].
    State = 3,
    /// A record of the running checksum, which also serves as segment header, batch marker and padding.
    Checksum = 4,
    /// A [`Snapshot`] record.
    Snapshot = 5,
}

impl RecordKind {
    /// The record kind with this number in etcd's format, if it is known.
    pub fn from_number(number: u64) -> Option<RecordKind> {
        Some(match number {
            1 => RecordKind::Metadata,
            2 => RecordKind::Entry,
            3 => RecordKind::State,
            4 => RecordKind::Checksum,
            5 => RecordKind::Snapshot,
            _ => return None,
        })
    }
}

/// The member and cluster that the WAL belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The member's id.
    pub node_id: u64,
    /// The cluster's id.
    pub cluster_id: u64,
}

/// One raft log entry, as in `raftpb.Entry`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// raftpb's EntryType: 0 normal, 1 ConfChange, 2 ConfChangeV2.
    pub kind: u64,
    /// The raft term in which the entry was proposed.
    pub term: u64,
    /// The entry's index in the raft log, from 1.
    pub index: u64,
    /// The payload; empty for a new leader's first entry.
    pub data: Bytes,
}

/// raft's hard state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The current term.
    pub term: u64,
    /// The member's vote in this term; 0 for none.
    pub vote: u64,
    /// The highest index known to be committed.
    pub commit: u64,
}

/// The cluster membership as of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfState {
    /// Voters of the (incoming) configuration.
    pub voters: Vec<u64>,
    /// Learners of the (incoming) configuration.
    pub learners: Vec<u64>,
    /// Voters of the outgoing configuration while it is joint.
    pub voters_outgoing: Vec<u64>,
    /// Members that become learners once the joint configuration is left.
    pub learners_next: Vec<u64>,
    /// Whether raft leaves the joint configuration by itself.
    pub auto_leave: bool,
}

/// A snapshot record: everything up to `index` is in the page store, so replay can start there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The last index the snapshot covers.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// Present whenever `index` is above 0 (except in logs written before etcd 3.5).
    pub conf_state: Option<ConfState>,
}

impl Metadata {
    /// Appends the metadata's protobuf encoding to `out`.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_field(out, 1, self.node_id);
        put_field(out, 2, self.cluster_id);
    }

    /// Decodes the metadata from protobuf.
    pub fn decode(bytes: &[u8]) -> Result<Metadata, ProtobufError> {
        let mut metadata = Metadata::default();
        for field in Fields::lenient(bytes) {
            match field? {
                (1, Value::Number(number)) => metadata.node_id = number,
                (2, Value::Number(number)) => metadata.cluster_id = number,
                _ => {}
            }
        }
        Ok(metadata)
    }
}

impl Entry {
    /// Whether this is a delta entry, which etcd and older releases cannot apply.
    pub fn is_delta(&self) -> bool {
        self.kind == 0 && self.data.first() == Some(&DELTA_TAG)
    }

    /// Appends the entry's protobuf encoding up to its payload, which the caller writes next.
    pub(super) fn encode_head(&self, out: &mut Vec<u8>) {
        put_field(out, 1, self.kind);
        put_field(out, 2, self.term);
        put_field(out, 3, self.index);
        if !self.data.is_empty() {
            put_varint(out, 4 << 3 | LENGTH_DELIMITED);
            put_varint(out, self.data.len() as u64);
        }
    }

    /// Decodes an entry from protobuf, copying its payload.
    pub fn decode(bytes: &[u8]) -> Result<Entry, ProtobufError> {
        let mut entry = Entry::default();
        for field in Fields::lenient(bytes) {
            match field? {
                (1, Value::Number(number)) => entry.kind = number,
                (2, Value::Number(number)) => entry.term = number,
                (3, Value::Number(number)) => entry.index = number,
                (4, Value::Bytes(data)) => entry.data = Bytes::copy_from_slice(data),
                _ => {}
            }
        }
        Ok(entry)
    }
}

impl HardState {
    /// Whether all fields are zero; etcd writes no record for such a state.
    pub fn is_empty(&self) -> bool {
        *self == HardState::default()
    }

    /// Appends the hard state's protobuf encoding to `out`.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_field(out, 1, self.term);
        put_field(out, 2, self.vote);
        put_field(out, 3, self.commit);
    }

    /// Decodes a hard state from protobuf.
    pub fn decode(bytes: &[u8]) -> Result<HardState, ProtobufError> {
        let mut state = HardState::default();
        for field in Fields::lenient(bytes) {
            match field? {
                (1, Value::Number(number)) => state.term = number,
                (2, Value::Number(number)) => state.vote = number,
                (3, Value::Number(number)) => state.commit = number,
                _ => {}
            }
        }
        Ok(state)
    }
}

impl ConfState {
    /// Appends the conf state's protobuf encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let lists = [&self.voters, &self.learners, &self.voters_outgoing, &self.learners_next];
        for (number, list) in (1..).zip(lists) {
            for id in list {
                put_field(out, number, *id);
            }
        }
        put_field(out, 5, self.auto_leave.into());
    }

    /// Decodes a conf state from protobuf.
    pub fn decode(bytes: &[u8]) -> Result<ConfState, ProtobufError> {
        let mut state = ConfState::default();
        for field in Fields::lenient(bytes) {
            let (number, value) = field?;
            let list = match number {
                1 => &mut state.voters,
                2 => &mut state.learners,
                3 => &mut state.voters_outgoing,
                4 => &mut state.learners_next,
                5 => {
                    state.auto_leave = matches!(value, Value::Number(1..));
                    continue;
                }
                _ => continue,
            };
            for id in value.numbers() {
                list.push(id?);
            }
        }
        Ok(state)
    }
}

impl Snapshot {
    /// Appends the snapshot record's protobuf encoding to `out`.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_field(out, 1, self.index);
        put_field(out, 2, self.term);
        if let Some(conf_state) = &self.conf_state {
            let mut inner = Vec::new();
            conf_state.encode(&mut inner);
            put_varint(out, 3 << 3 | LENGTH_DELIMITED);
            put_varint(out, inner.len() as u64);
            out.extend_from_slice(&inner);
        }
    }

    /// Decodes a snapshot record from protobuf.
    pub fn decode(bytes: &[u8]) -> Result<Snapshot, ProtobufError> {
        let mut snapshot = Snapshot::default();
        for field in Fields::lenient(bytes) {
            match field? {
                (1, Value::Number(number)) => snapshot.index = number,
                (2, Value::Number(number)) => snapshot.term = number,
                (3, Value::Bytes(bytes)) => snapshot.conf_state = Some(ConfState::decode(bytes)?),
                _ => {}
            }
        }
        Ok(snapshot)
    }
}

/// `walpb.Record` as stored in the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RawRecord<'a> {
    /// The number of a [`RecordKind`], possibly an unknown one.
    pub kind: u64,
    /// The running checksum after this record's data; before it for [`RecordKind::Checksum`].
    pub crc: u32,
    /// The payload.
    pub data: &'a [u8],
}

impl<'a> RawRecord<'a> {
    /// Decodes a `walpb.Record` without copying its data.
    pub(super) fn decode(bytes: &'a [u8]) -> Result<RawRecord<'a>, ProtobufError> {
        let mut record = RawRecord::default();
        for field in Fields::lenient(bytes) {
            match field? {
                (1, Value::Number(number)) => record.kind = number,
                (2, Value::Number(number)) => record.crc = number as u32,
                (3, Value::Bytes(data)) => record.data = data,
                _ => {}
            }
        }
        Ok(record)
    }
}

const LENGTH_DELIMITED: u64 = 2;

fn put_field(out: &mut Vec<u8>, field: u64, number: u64) {
    put_varint(out, field << 3);
    put_varint(out, number);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_matches_etcds_generated_code() {
        let mut out = Vec::new();
        HardState {
            term: 1,
            vote: 0,
            commit: 300,
        }
        .encode(&mut out);
        assert_eq!(out, [0x08, 1, 0x10, 0, 0x18, 0xac, 0x02]);

        out.clear();
        Entry {
            kind: 1,
            term: 2,
            index: 3,
            data: Bytes::from_static(b"ab"),
        }
        .encode_head(&mut out);
        assert_eq!(out, [0x08, 1, 0x10, 2, 0x18, 3, 0x22, 2]);

        out.clear();
        Entry {
            index: 3,
            ..Entry::default()
        }
        .encode_head(&mut out);
        assert_eq!(out, [0x08, 0, 0x10, 0, 0x18, 3], "no data, no field");

        out.clear();
        let conf_state = ConfState {
            voters: vec![1, 2],
            learners: vec![3],
            ..ConfState::default()
        };
        Snapshot {
            index: 5,
            term: 6,
            conf_state: Some(conf_state),
        }
        .encode(&mut out);
        assert_eq!(out, [0x08, 5, 0x10, 6, 0x1a, 8, 0x08, 1, 0x08, 2, 0x10, 3, 0x28, 0]);
    }

    #[test]
    fn messages_round_trip() {
        let entry = Entry {
            kind: 2,
            term: u64::MAX,
            index: 1 << 40,
            data: Bytes::from(vec![7; 300]),
        };
        let mut out = Vec::new();
        entry.encode_head(&mut out);
        out.extend_from_slice(&entry.data);
        assert_eq!(Entry::decode(&out), Ok(entry));

        let conf_state = ConfState {
            voters: vec![1, u64::MAX],
            learners: vec![],
            voters_outgoing: vec![9],
            learners_next: vec![8, 8],
            auto_leave: true,
        };
        let snapshot = Snapshot {
            index: 77,
            term: 3,
            conf_state: Some(conf_state),
        };
        out.clear();
        snapshot.encode(&mut out);
        assert_eq!(Snapshot::decode(&out), Ok(snapshot));

        let metadata = Metadata {
            node_id: u64::MAX,
            cluster_id: 1,
        };
        out.clear();
        metadata.encode(&mut out);
        assert_eq!(Metadata::decode(&out), Ok(metadata));
    }

    #[test]
    fn unknown_fields_are_skipped_and_packed_ids_are_read() {
        let bytes = [
            0x3d, 1, 2, 3, 4, 0x41, 1, 2, 3, 4, 5, 6, 7, 8, 0x4a, 1, 0, 0x0a, 3, 1, 0x80, 0x01,
        ];
        let state = ConfState::decode(&bytes).unwrap();
        assert_eq!(state.voters, [1, 128]);
    }

    #[test]
    fn malformed_messages_report_the_reason() {
        assert_eq!(
            HardState::decode(&[0x08]),
            Err(ProtobufError("truncated or overlong varint"))
        );
        assert_eq!(
            HardState::decode(&[0x08, 0x80]),
            Err(ProtobufError("truncated or overlong varint"))
        );
        assert_eq!(
            Entry::decode(&[0x22, 5, 1]),
            Err(ProtobufError("field extends past the end of the message"))
        );
        assert_eq!(Entry::decode(&[0x0b]), Err(ProtobufError("invalid wire type")));
        assert_eq!(
            Entry::decode(&[0x00, 0x00]),
            Err(ProtobufError("invalid field number 0"))
        );
        let too_long = [0x08, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02];
        assert_eq!(
            HardState::decode(&too_long),
            Err(ProtobufError("truncated or overlong varint"))
        );
        assert!(ConfState::decode(&[0x0d, 1, 2, 3, 4]).is_err());
    }
}
