//! gzip compression of messages, the only compression that etcd supports.

use std::cell::RefCell;
use std::io::{self, Read, Write};

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};

use super::status::{Code, Status};

/// The `grpc-encoding` value for gzip.
pub(super) const NAME: &[u8] = b"gzip";

/// A gzip header without a file name, timestamp or operating system (RFC 1952 §2.3).
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

/// The fastest level that fits its Huffman codes to the message.
const LEVEL: Compression = Compression::new(2);

thread_local! {
    /// The thread's deflate encoder. Reused, because building its tables takes longer than compressing a small message.
    static ENCODER: RefCell<DeflateEncoder<Vec<u8>>> =
        RefCell::new(DeflateEncoder::new(Vec::new(), LEVEL));
}

/// Compresses a message.
pub(super) fn compress(message: &[u8]) -> io::Result<Vec<u8>> {
    let mut out = ENCODER.with_borrow_mut(|encoder| {
        encoder.get_mut().extend_from_slice(&HEADER);
        encoder.write_all(message)?;
        encoder.reset(Vec::new())
    })?;
    let mut checksum = Crc::new();
    checksum.update(message);
    out.extend_from_slice(&checksum.sum().to_le_bytes());
    out.extend_from_slice(&checksum.amount().to_le_bytes());
    Ok(out)
}

/// Decompresses a message. `max` is the message size limit and `available` the free memory; decompression stops at the
/// first byte beyond either. Errors have grpc-go's texts, except for the lack of memory.
pub(super) fn decompress(compressed: &[u8], max: usize, available: usize) -> Result<Bytes, Status> {
    let mut decoder = MultiGzDecoder::new(compressed);
    if decoder.header().is_none() {
        let reason = match compressed.len() {
            0 => "EOF",
            1..10 => "unexpected EOF",
            _ => "gzip: invalid header",
        };
        let text = format!("grpc: failed to decompress the message: {reason}");
        return Err(Status::new(Code::Internal, text));
    }
    let mut message = Vec::new();
    let limit = max.min(available);
    let read = decoder.by_ref().take(limit as u64 + 1).read_to_end(&mut message);
    if let Err(error) = read {
        let reason = match error.kind() {
            io::ErrorKind::UnexpectedEof => "unexpected EOF".to_string(),
            _ => error.to_string(),
        };
        let text = format!("grpc: failed to read decompressed data: {reason}");
        return Err(Status::new(Code::Internal, text));
    }
    if message.len() > max {
        let text = format!("grpc: received message after decompression larger than max {max}");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    if message.len() > available {
        return Err(Status::reassembly_limit_exceeded());
    }
    Ok(Bytes::from(message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn error(compressed: &[u8], max: usize, available: usize) -> String {
        decompress(compressed, max, available).unwrap_err().to_string()
    }

    #[test]
    fn decompression_stops_at_its_limits() {
        let bomb = compress(&vec![0; 10 << 20]).unwrap();
        assert!(bomb.len() < 100_000);
        assert_eq!(
            error(&bomb, 1000, 2000),
            "ResourceExhausted: grpc: received message after decompression larger than max 1000"
        );
        assert_eq!(
            error(&bomb, 2000, 1000),
            "ResourceExhausted: grpc: too many bytes of unfinished messages"
        );
        let exact = compress(&[7; 1000]).unwrap();
        assert_eq!(decompress(&exact, 1000, 1000).unwrap(), vec![7; 1000]);
        assert!(decompress(&exact, 999, 1000).is_err());
        assert!(decompress(&exact, 1000, 999).is_err());
    }

    #[test]
    fn invalid_gzip_fails_with_grpc_go_errors() {
        let whole = compress(b"a message").unwrap();
        let begins =
            |text: &str, part: &str| assert!(text.starts_with(&format!("Internal: grpc: failed to {part}")), "{text}");
        assert_eq!(
            error(b"", 9, 9),
            "Internal: grpc: failed to decompress the message: EOF"
        );
        begins(&error(&whole[..5], 9, 9), "decompress the message: unexpected EOF");
        begins(
            &error(b"no gzip at all", 9, 9),
            "decompress the message: gzip: invalid header",
        );
        begins(&error(&whole[..15], 9, 9), "read decompressed data: unexpected EOF");
        let mut corrupt = whole.clone();
        let checksum = corrupt.len() - 8;
        corrupt[checksum] ^= 1;
        begins(&error(&corrupt, 9, 9), "read decompressed data: ");
        // Concatenated gzip streams decode as one, as in Go.
        let twice = [&whole[..], &whole[..]].concat();
        assert_eq!(decompress(&twice, 100, 100).unwrap(), "a messagea message");
    }

    /// An inflater that built its tables for each of these 32 million blocks would take minutes.
    #[test]
    fn empty_blocks_are_skipped() {
        let blocks = [2, 8, 32, 128, 0].repeat(8_000_000);
        let compressed = [&HEADER[..], &blocks, &[3, 0], &[0; 8]].concat();
        assert_eq!(decompress(&compressed, 9, 9).unwrap(), "");
    }

    proptest! {
        #[test]
        fn compression_round_trips(message in proptest::collection::vec(any::<u8>(), 0..5000)) {
            let compressed = compress(&message).unwrap();
            prop_assert_eq!(decompress(&compressed, 5000, 5000).unwrap(), message);
        }

        #[test]
        fn arbitrary_input_does_not_panic(input: Vec<u8>) {
            let _ = decompress(&[&HEADER[..], &input].concat(), 1000, 1000);
            let _ = decompress(&input, 1000, 1000);
        }
    }
}
