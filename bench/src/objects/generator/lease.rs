//! A node's Lease object, which every heartbeat renews.
//!
//! A million nodes renew 100 000 Leases a second, so a value is a copy of a template with a few fields overwritten.

use super::deployment::managed;
use super::node::name;
use super::{EPOCH_SECONDS, KubeObjectGenerator, LEASES_PREFIX};
use crate::client::encode::ProtobufEncode;
use crate::noise::SeededRng;
use ringd_wire_format::varint::{put_varint, varint_length};

/// An exclusive upper bound on the length of a node's name.
const NAME_BYTES_LIMIT: usize = 28;
/// The longest varint of a timestamp's nanoseconds. The seconds always take this many bytes.
const TIME_BYTES: usize = 5;

/// The fields in which Leases differ.
struct LeaseFields<'a> {
    name: &'a [u8],
    uid: [u8; 36],
    owner: [u8; 36],
    seconds: u64,
    nanos: u64,
}

impl LeaseFields<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"k8s\0");
        out.pair(1, "coordination.k8s.io/v1", "Lease");
        out.message(2, |out| {
            out.message(1, |out| self.encode_metadata(out));
            out.message(2, |out| {
                out.bytes(1, self.name);
                out.number(2, 40);
                out.message(4, |out| {
                    out.number(1, self.seconds);
                    out.number(2, self.nanos);
                });
            });
        });
    }

    fn encode_metadata(&self, out: &mut Vec<u8>) {
        out.bytes(1, self.name);
        out.bytes(3, "kube-node-lease");
        out.bytes(5, self.uid);
        out.message(13, |out| {
            out.bytes(1, "Node");
            out.bytes(3, self.name);
            out.bytes(4, self.owner);
        });
        out.message(17, |out| {
            out.bytes(1, "kubelet");
            out.bytes(2, "Update");
            out.bytes(3, "coordination.k8s.io/v1");
            out.message(4, |out| out.number(1, self.seconds));
            out.bytes(6, "FieldsV1");
            out.message(7, |out| {
                out.extend_from_slice(br#"{"f:metadata":{"f:ownerReferences":{".":{},"k:{\"uid\":\""#);
                out.extend_from_slice(&self.owner);
                out.extend_from_slice(br#"\"}":{}}},"f:spec":"#);
                out.extend_from_slice(managed(&["holderIdentity", "leaseDurationSeconds", "renewTime"]).as_bytes());
                out.push(b'}');
            });
        });
    }
}

/// An encoded Lease without its last field's value, the nanoseconds, and the offsets of the other fields that differ.
struct LeaseTemplate {
    bytes: Vec<u8>,
    name: [usize; 3],
    uid: [usize; 1],
    owner: [usize; 2],
    seconds: [usize; 2],
}

/// The offsets of the first `N` occurrences of `marker`.
fn offsets<const N: usize>(bytes: &[u8], marker: &[u8]) -> [usize; N] {
    let mut found = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(marker));
    std::array::from_fn(|_| found.next().expect("the template has this field"))
}

fn overwrite(value: &mut [u8], offsets: &[usize], field: &[u8]) {
    for at in offsets {
        value[*at..][..field.len()].copy_from_slice(field);
    }
}

impl LeaseTemplate {
    fn new(name_bytes: usize, nanos_bytes: usize) -> LeaseTemplate {
        let markers = LeaseFields {
            name: &vec![b'#'; name_bytes],
            uid: [b'^'; 36],
            owner: [b'~'; 36],
            seconds: (1 << (7 * TIME_BYTES)) - 1,
            nanos: 1 << (7 * (nanos_bytes - 1)),
        };
        let mut bytes = Vec::new();
        markers.encode(&mut bytes);
        bytes.truncate(bytes.len() - nanos_bytes);
        LeaseTemplate {
            name: offsets(&bytes, markers.name),
            uid: offsets(&bytes, &markers.uid),
            owner: offsets(&bytes, &markers.owner),
            seconds: offsets(&bytes, b"\xff\xff\xff\xff\x7f"),
            bytes,
        }
    }
}

/// A template for each length of a name and of the nanoseconds.
pub struct LeaseTemplates(Vec<[LeaseTemplate; TIME_BYTES]>);

impl LeaseTemplates {
    pub fn new() -> LeaseTemplates {
        let for_name = |name_bytes| std::array::from_fn(|at| LeaseTemplate::new(name_bytes, at + 1));
        LeaseTemplates((1..NAME_BYTES_LIMIT).map(for_name).collect())
    }

    /// Appends the same bytes as [`LeaseFields::encode`].
    fn encode(&self, fields: &LeaseFields<'_>, out: &mut Vec<u8>) {
        let (template, start) = (
            &self.0[fields.name.len() - 1][varint_length(fields.nanos) - 1],
            out.len(),
        );
        out.extend_from_slice(&template.bytes);
        put_varint(out, fields.nanos);
        let (value, mut seconds) = (&mut out[start..], [0; TIME_BYTES]);
        put_varint(&mut &mut seconds[..], fields.seconds);
        overwrite(value, &template.name, fields.name);
        overwrite(value, &template.uid, &fields.uid);
        overwrite(value, &template.owner, &fields.owner);
        overwrite(value, &template.seconds, &seconds);
    }
}

impl KubeObjectGenerator {
    /// Appends the key of a node's Lease object.
    pub fn lease_key(&self, node: u64, out: &mut Vec<u8>) {
        out.extend_from_slice(LEASES_PREFIX);
        out.extend_from_slice(b"kube-node-lease/");
        name(node, out);
    }

    /// Appends a node's Lease object, in which only the renewal time changes.
    pub fn lease_value(&self, node: u64, version: u64, out: &mut Vec<u8>) {
        let (start, mut noise) = (out.len(), SeededRng::of(&[self.seed, 5, node]));
        name(node, out);
        let (mut buffer, length) = ([0; NAME_BYTES_LIMIT], out.len() - start);
        buffer[..length].copy_from_slice(&out[start..]);
        out.truncate(start);
        let fields = LeaseFields {
            name: &buffer[..length],
            owner: noise.uuid(),
            uid: noise.uuid(),
            seconds: EPOCH_SECONDS + 10 * version,
            nanos: SeededRng::of(&[node, version]).below(1_000_000) * 1000,
        };
        self.leases.encode(&fields, out);
        self.encrypt(&[6, node, version], &mut out[start..]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filled_template_equals_the_direct_encoding() {
        let (templates, mut noise) = (LeaseTemplates::new(), SeededRng::of(&[1]));
        for node in [0, 99_999, 100_000, u64::MAX] {
            for nanos in [0, 1000, 17_000, 3_000_000, 999_999_000] {
                let (mut node_name, mut direct, mut filled) = (Vec::new(), vec![7], vec![7]);
                name(node, &mut node_name);
                let fields = LeaseFields {
                    name: &node_name,
                    uid: noise.uuid(),
                    owner: noise.uuid(),
                    seconds: EPOCH_SECONDS + nanos,
                    nanos,
                };
                fields.encode(&mut direct);
                templates.encode(&fields, &mut filled);
                assert_eq!(filled, direct, "node {node}, {nanos} ns");
            }
        }
    }
}
