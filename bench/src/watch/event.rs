//! Parses only the `WatchResponse` fields needed to count events. Field numbers are from etcd's `rpc.proto` and
//! `kv.proto`.

use ringd_base::varint::take_varint;

/// The revision and value of a watch event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event<'a> {
    pub mod_revision: u64,
    pub value: &'a [u8],
}

/// The fields of a `WatchResponse` other than its events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchResponseFields {
    pub watch_id: u64,
    pub created: bool,
    pub canceled: bool,
}

/// The bytes are not a valid `WatchResponse`.
#[derive(Debug, PartialEq, Eq)]
pub struct MalformedResponse;

enum ProtobufField<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Consumes the next field of a protobuf message.
#[inline]
fn next_field<'a>(rest: &mut &'a [u8]) -> Result<Option<(u64, ProtobufField<'a>)>, MalformedResponse> {
    if rest.is_empty() {
        return Ok(None);
    }
    let tag = varint(rest)?;
    let field = match tag & 7 {
        0 => ProtobufField::Number(varint(rest)?),
        2 => {
            let length = varint(rest)? as usize;
            let (bytes, after) = rest.split_at_checked(length).ok_or(MalformedResponse)?;
            *rest = after;
            ProtobufField::Bytes(bytes)
        }
        _ => return Err(MalformedResponse),
    };
    Ok(Some((tag >> 3, field)))
}

#[inline]
fn varint(rest: &mut &[u8]) -> Result<u64, MalformedResponse> {
    take_varint(rest).ok_or(MalformedResponse)
}

/// Parses a response and calls `event` for each event.
pub fn read(mut message: &[u8], mut event: impl FnMut(Event<'_>)) -> Result<WatchResponseFields, MalformedResponse> {
    let mut head = WatchResponseFields::default();
    while let Some(field) = next_field(&mut message)? {
        match field {
            (2, ProtobufField::Number(id)) => head.watch_id = id,
            (3, ProtobufField::Number(created)) => head.created = created != 0,
            (4, ProtobufField::Number(canceled)) => head.canceled = canceled != 0,
            (11, ProtobufField::Bytes(bytes)) => event(read_event(bytes)?),
            _ => {}
        }
    }
    Ok(head)
}

fn read_event(mut message: &[u8]) -> Result<Event<'_>, MalformedResponse> {
    let mut event = Event {
        mod_revision: 0,
        value: &[],
    };
    while let Some(field) = next_field(&mut message)? {
        let (2, ProtobufField::Bytes(mut kv)) = field else {
            continue;
        };
        while let Some(field) = next_field(&mut kv)? {
            match field {
                (3, ProtobufField::Number(revision)) => event.mod_revision = revision,
                (5, ProtobufField::Bytes(value)) => event.value = value,
                _ => {}
            }
        }
    }
    Ok(event)
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use ringd_proto::etcdserverpb::WatchResponse;
    use ringd_proto::mvccpb;

    #[test]
    fn events_are_parsed_and_malformed_input_is_rejected() {
        let kv = |mod_revision, value: &str| mvccpb::KeyValue {
            key: "key".into(),
            create_revision: 3,
            mod_revision,
            version: 300,
            value: value.to_string().into(),
            lease: 7,
        };
        let event = |revision, value| mvccpb::Event {
            kv: Some(kv(revision, value)),
            prev_kv: Some(kv(1, "before")),
            ..Default::default()
        };
        let response = WatchResponse {
            header: Some(Default::default()),
            watch_id: 300,
            created: true,
            events: vec![event(1 << 40, "one"), event(5, "")],
            ..Default::default()
        };
        let bytes = response.encode_to_vec();
        let mut found = Vec::new();
        let head = read(&bytes, |event| found.push((event.mod_revision, event.value.to_vec())));
        let expected = WatchResponseFields {
            watch_id: 300,
            created: true,
            canceled: false,
        };
        assert_eq!(head, Ok(expected));
        assert_eq!(found, [(1 << 40, b"one".to_vec()), (5, Vec::new())]);
        assert_eq!(read(&bytes[..bytes.len() - 1], |_| ()), Err(MalformedResponse));
        assert_eq!(read(&[0xff; 12], |_| ()), Err(MalformedResponse));
    }
}
