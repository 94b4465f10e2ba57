//! CRC-32C, the checksum of the WAL, the page file and etcd's KV hash.

/// From this length on, `crc-fast` is used. Its carry-less multiplication is several times as fast as the CRC32
/// instruction alone, but each call has a higher fixed cost.
const VECTORIZED_BYTES_MIN: usize = 512;

/// The CRC-32C of `bytes`.
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_append(0, bytes)
}

/// The CRC-32C of the bytes that `crc` covers, followed by `bytes`.
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    if bytes.len() < VECTORIZED_BYTES_MIN {
        return crc32c::crc32c_append(crc, bytes);
    }
    // The running state is the complement of the finished checksum.
    let mut digest = crc_fast::Digest::new_with_init_state(crc_fast::CrcAlgorithm::Crc32Iscsi, u64::from(!crc));
    digest.update(bytes);
    digest.finalize() as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn both_implementations_agree_for_any_length_and_alignment(
            crc: u32,
            bytes in prop::collection::vec(any::<u8>(), 64..20_000),
            start in 0..64usize,
        ) {
            prop_assert_eq!(crc32c_append(crc, &bytes[start..]), crc32c::crc32c_append(crc, &bytes[start..]));
        }
    }
}
