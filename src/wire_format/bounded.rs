//! The one place where prost decodes bytes. `clippy.toml` forbids its own functions everywhere else.
//!
//! prost recurses into nested messages, and into the groups of unknown fields, so even a flat message needs its limit
//! of 100 levels. Any dependency could turn that limit off for the whole program, in which case this file does not
//! compile. Memory is proportional to the input, whose size the caller bounds. Requests and log entries go through
//! `proto::depth`, which also counts their elements first and accepts what Go's protobuf accepts.

#![expect(clippy::disallowed_methods, reason = "these are the permitted calls")]

use bytes::Buf;
use prost::{DecodeError, Message};

const _: () = assert!(
    size_of::<prost::encoding::DecodeContext>() > 0,
    "a dependency enables prost's feature no-recursion-limit, with which input can overflow the stack"
);

/// Decodes all of `bytes`.
pub fn decode<M: Message + Default>(bytes: impl Buf) -> Result<M, DecodeError> {
    M::decode(bytes)
}

/// Decodes a message that follows its length.
pub fn decode_length_delimited<M: Message + Default>(bytes: impl Buf) -> Result<M, DecodeError> {
    M::decode_length_delimited(bytes)
}

/// Decodes all of `bytes` into `message`.
pub fn merge(bytes: impl Buf, message: &mut impl Message) -> Result<(), DecodeError> {
    message.merge(bytes)
}

#[cfg(test)]
mod tests {
    #[test]
    fn deeply_nested_groups_in_a_flat_message_are_an_error() {
        let groups = |levels| [vec![0x7b; levels], vec![0x7c; levels]].concat();
        assert_eq!(super::decode::<u64>(&groups(50)[..]), Ok(0));
        assert!(super::decode::<u64>(&groups(1_000_000)[..]).is_err());
    }
}
