//! The keys of users and roles in the page file.
//!
//! A name is its own key, but etcd allows names that are too long for that. Such a key has the start of the name, a
//! byte that no UTF-8 contains, and the name's digest. The value always has the whole name.

use prost::Message;
use ringd_storage::limits::pages::KEY_MAX_BYTES;
use ringd_wire_format::bounded;
use sha1::{Digest, Sha1};

const SEPARATOR: u8 = 0xff;
const DIGEST_BYTES: usize = 20;
/// Keys sort like their names, except among those that share this many bytes.
pub(crate) const ORDERED_NAME_BYTES: usize = KEY_MAX_BYTES - 1 - DIGEST_BYTES;

/// The field that users and roles have in common.
#[derive(Message)]
struct Named {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
}

/// The key under which a user or role is stored.
pub(crate) fn stored_key(name: &[u8]) -> Vec<u8> {
    match name.len() <= KEY_MAX_BYTES {
        true => name.to_vec(),
        false => [&name[..ORDERED_NAME_BYTES], &[SEPARATOR], &Sha1::digest(name)[..]].concat(),
    }
}

/// The name of a stored user or role, which is its key in etcd.
pub fn full_name(key: &[u8], value: &[u8]) -> Vec<u8> {
    let named = bounded::decode::<Named>(value)
        .ok()
        .filter(|named| stored_key(&named.name) == key);
    named.map_or_else(|| key.to_vec(), |named| named.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_keys_keep_their_format() {
        assert_eq!(stored_key(&[b'n'; 1024]), [b'n'; 1024]);
        let end = b"\xff\x00\x9e\x47\x67\x9d\xaa\xb4\x45\x3e\x46\x63\x5c\xe0\x4b\xd1\xfb\xed\xba\x4d\x08";
        let key = [&[b'n'; 1003][..], end].concat();
        let name = vec![b'n'; 1025];
        assert_eq!(full_name(&key, &Named { name: name.clone() }.encode_to_vec()), name);
    }
}
