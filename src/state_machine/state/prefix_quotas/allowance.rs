//! How much an existing key may grow while its prefix is over the quota.
//!
//! Kubernetes deletes an object by first writing it back with a `deletionTimestamp`. A runaway controller would use up
//! any allowance that is open to all updates, so a reserve is kept for values with that mark. Apply depends on this
//! module: a change to what it recognises needs a new cluster feature.

use crate::limits::quotas::{QUOTA_KEY_GROWTH_BYTES, QUOTA_KEY_GROWTH_BYTES_MAX};
use ringd_wire_format::protobuf::{Value, take_field};

/// The largest growth of an encrypted value that is taken for Kubernetes' deletion mark. With a finalizer, the mark has
/// up to 115 bytes.
const QUOTA_ENCRYPTED_STEP_BYTES: u32 = 128;

const NAME: &[u8] = b"deletionTimestamp";
/// The field numbers of `Unknown.raw`, of every object's `metadata`, and of `ObjectMeta.deletionTimestamp`.
const PROTOBUF_PATH: [u64; 3] = [2, 1, 9];
/// The CBOR heads of a byte string and a text string with the 20 characters of a time.
const CBOR_TIMES: [u8; 2] = [0x54, 0x74];

/// Whether a key that has `used` some of its allowance may grow by `growth` bytes, to `value`.
pub(super) fn allows(used: u32, growth: i64, value: &[u8]) -> bool {
    let total = i64::from(used) + growth;
    // An encrypted value does not show the mark, so any step as small as the mark may be one.
    let may_be_marked = || match value.starts_with(b"k8s:enc:") {
        true => growth <= QUOTA_ENCRYPTED_STEP_BYTES.into(),
        false => is_marked(value),
    };
    growth <= 0
        || total <= QUOTA_KEY_GROWTH_BYTES.into()
        || total <= QUOTA_KEY_GROWTH_BYTES_MAX.into() && may_be_marked()
}

/// Whether a value is a Kubernetes object with a `deletionTimestamp`, in protobuf, JSON or CBOR.
fn is_marked(value: &[u8]) -> bool {
    if let Some(envelope) = value.strip_prefix(b"k8s\0") {
        return PROTOBUF_PATH.into_iter().try_fold(envelope, field).is_some();
    }
    // Schemas, managed fields and quoted objects have the name too, but no string after it.
    memchr::memmem::find_iter(value, NAME).any(|at| {
        let rest = &value[at + NAME.len()..];
        rest.starts_with(b"\":\"") || rest.first().is_some_and(|head| CBOR_TIMES.contains(head))
    })
}

/// The first field with this number, which is no further in than its number if the fields are in order.
fn field(mut message: &[u8], number: u64) -> Option<&[u8]> {
    let mut fields = std::iter::from_fn(|| take_field(&mut message)).take(number as usize);
    match fields.find(|(found, _)| *found == number)? {
        (_, Value::Bytes(bytes)) => Some(bytes),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_is_open_only_to_values_that_may_be_marked_for_deletion() {
        let cases: [(&[u8], bool); 11] = [
            (b"k8s\0\x0a\x00\x12\x09\x0a\x07\x0a\x01n\x4a\x02\x08\x01", true),
            (b"k8s\0\x0a\x00\x12\x09\x0a\x07\x0a\x01n\x42\x02\x08\x01", false),
            (b"k8s\0\x0a\x00\x12\x09\x0a\x07\x0a\x01n\x4a", false),
            (br#"{"metadata":{"deletionTimestamp":"2026-01-01T00:00:00Z"}}"#, true),
            (br#"{"metadata":{"deletionTimestamp":null}}"#, false),
            (
                br#"{"f:deletionTimestamp":{},"a":"{\"deletionTimestamp\":\"x\"}"}"#,
                false,
            ),
            (b"\xd9\xd9\xf7\xa1\x51deletionTimestamp\x542026-01-01T00:00:00Z", true),
            (b"\xd9\xd9\xf7\xa1\x51deletionTimestamp\xf6", false),
            (b"deletionTimestamp", false),
            (b"k8s:enc:aescbc:v1:key:", true),
            (b"", false),
        ];
        for (value, expected) in cases {
            assert_eq!(allows(QUOTA_KEY_GROWTH_BYTES, 80, value), expected, "{value:?}");
            assert!(allows(QUOTA_KEY_GROWTH_BYTES - 80, 80, value));
            assert!(!allows(QUOTA_KEY_GROWTH_BYTES_MAX - 79, 80, value));
            assert!(allows(QUOTA_KEY_GROWTH_BYTES_MAX, 0, value));
        }
        assert!(!allows(QUOTA_KEY_GROWTH_BYTES, 129, b"k8s:enc:aescbc:v1:key:"));
    }
}
