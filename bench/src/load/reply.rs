//! Extracts the few response fields that workloads and their checks need, without decoding the whole message.

use ringd_base::varint::take_varint;

/// The fields parsed from the start of a response message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ParsedResponse {
    /// The header's revision; 0 if there is none.
    pub revision: i64,
    /// The response's protobuf fields 2 and 3, if they are varints: a Txn's `succeeded`, or a lease's ID and TTL.
    pub second: u64,
    pub third: u64,
    /// The `mod_revision` of a get's key; 0 if the key is missing or extends beyond the parsed bytes.
    pub mod_revision: i64,
}

impl ParsedResponse {
    /// Parses the complete fields in `message`, which may be truncated.
    pub fn parse(message: &[u8]) -> Self {
        let mut reply = Self::default();
        let mut rest = message;
        while let Some((field, after)) = field(rest) {
            match field {
                (1, ProtobufValue::Bytes(header)) => reply.revision = revision(header),
                // `ResponseHeader.revision` and `KeyValue.mod_revision` have the same field number.
                (2, ProtobufValue::Bytes(kv)) => reply.mod_revision = revision(kv),
                (2, ProtobufValue::Number(number)) => reply.second = number,
                (3, ProtobufValue::Number(number)) => reply.third = number,
                (4.., _) => break,
                _ => {}
            }
            rest = after;
        }
        reply
    }
}

/// The revision (protobuf field 3) of a `ResponseHeader` or a `KeyValue`.
fn revision(header: &[u8]) -> i64 {
    let mut rest = header;
    while let Some((field, after)) = field(rest) {
        if let (3, ProtobufValue::Number(number)) = field {
            return number as i64;
        }
        rest = after;
    }
    0
}

enum ProtobufValue<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// The first protobuf field and the rest; `None` at the end, for a truncated field, or for an unused wire type.
fn field(bytes: &[u8]) -> Option<((u64, ProtobufValue<'_>), &[u8])> {
    let (tag, rest) = varint(bytes)?;
    let (value, rest) = match tag & 7 {
        0 => {
            let (number, rest) = varint(rest)?;
            (ProtobufValue::Number(number), rest)
        }
        2 => {
            let (length, rest) = varint(rest)?;
            let (payload, rest) = rest.split_at_checked(length as usize)?;
            (ProtobufValue::Bytes(payload), rest)
        }
        _ => return None,
    };
    Some(((tag >> 3, value), rest))
}

fn varint(mut bytes: &[u8]) -> Option<(u64, &[u8])> {
    take_varint(&mut bytes).map(|number| (number, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use ringd_proto::etcdserverpb::{LeaseKeepAliveResponse, RangeResponse, ResponseHeader, TxnResponse};
    use ringd_proto::mvccpb::KeyValue;

    fn header(revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: u64::MAX,
            member_id: 7,
            revision,
            raft_term: 2,
        })
    }

    #[test]
    fn txn_response_yields_revision_and_succeeded() {
        for succeeded in [true, false] {
            let response = TxnResponse {
                header: header(123_456),
                succeeded,
                ..Default::default()
            };
            let reply = ParsedResponse::parse(&response.encode_to_vec());
            assert_eq!((reply.revision, reply.second), (123_456, u64::from(succeeded)));
        }
    }

    #[test]
    fn keep_alive_response_yields_id_and_ttl() {
        let response = LeaseKeepAliveResponse {
            header: header(3),
            id: 99,
            ttl: 3600,
        };
        let reply = ParsedResponse::parse(&response.encode_to_vec());
        assert_eq!((reply.revision, reply.second, reply.third), (3, 99, 3600));
    }

    #[test]
    fn range_response_yields_mod_revision() {
        let mut response = RangeResponse {
            header: header(77),
            kvs: vec![KeyValue {
                key: "key".into(),
                create_revision: 5,
                mod_revision: 60,
                version: 2,
                value: vec![1; 300].into(),
                lease: 0,
            }],
            more: false,
            count: 1,
        };
        let reply = ParsedResponse::parse(&response.encode_to_vec());
        assert_eq!((reply.revision, reply.mod_revision), (77, 60));
        response.kvs.clear();
        assert_eq!(ParsedResponse::parse(&response.encode_to_vec()).mod_revision, 0);
    }

    #[test]
    fn truncated_message_yields_its_complete_fields() {
        let response = TxnResponse {
            header: header(5),
            succeeded: true,
            ..Default::default()
        };
        let bytes = response.encode_to_vec();
        assert_eq!(ParsedResponse::parse(&bytes[..bytes.len() - 1]).revision, 5);
        assert_eq!(ParsedResponse::parse(&bytes[..4]), ParsedResponse::default());
        assert_eq!(ParsedResponse::parse(&[0xff; 30]), ParsedResponse::default());
    }
}
