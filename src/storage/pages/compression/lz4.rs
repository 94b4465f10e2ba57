//! Safe wrappers for liblz4's block functions with a prepared dictionary.

use lz4_sys::{LZ4_compressBound, LZ4_createStream, LZ4_freeStream, LZ4StreamEncode};
use std::ffi::{c_char, c_int};
use std::ptr::NonNull;
use std::sync::Arc;

/// An LZ4 block expands by less than this factor.
pub(crate) const EXPANSION_MAX: usize = 256;
/// An LZ4 match refers back at most this many bytes.
const WINDOW_BYTES: usize = 64 << 10;
/// LZ4's acceleration factor. On Kubernetes objects, 4 takes a quarter less CPU than 1 and writes a tenth more.
const ACCELERATION: c_int = 4;

// Stable functions of liblz4 1.10, which `lz4-sys` links but does not declare.
unsafe extern "C" {
    fn LZ4_resetStream_fast(stream: *mut LZ4StreamEncode);
    fn LZ4_loadDict(stream: *mut LZ4StreamEncode, dictionary: *const c_char, length: c_int) -> c_int;
    fn LZ4_loadDictSlow(stream: *mut LZ4StreamEncode, dictionary: *const c_char, length: c_int) -> c_int;
    fn LZ4_attach_dictionary(stream: *mut LZ4StreamEncode, dictionary: *const LZ4StreamEncode);
    fn LZ4_compress_fast_continue(
        stream: *mut LZ4StreamEncode,
        input: *const c_char,
        output: *mut c_char,
        input_length: c_int,
        output_capacity: c_int,
        acceleration: c_int,
    ) -> c_int;
    fn LZ4_decompress_safe_usingDict(
        input: *const c_char,
        output: *mut c_char,
        input_length: c_int,
        output_capacity: c_int,
        dictionary: *const c_char,
        dictionary_length: c_int,
    ) -> c_int;
}

/// An owned `LZ4_stream_t`.
struct Lz4Stream(NonNull<LZ4StreamEncode>);

// SAFETY: a stream is plain heap memory without thread affinity.
unsafe impl Send for Lz4Stream {}

impl Lz4Stream {
    fn new() -> Lz4Stream {
        // SAFETY: the function has no preconditions.
        Lz4Stream(NonNull::new(unsafe { LZ4_createStream() }).expect("out of memory for an LZ4 stream"))
    }
}

impl Drop for Lz4Stream {
    fn drop(&mut self) {
        // SAFETY: the pointer came from `LZ4_createStream` and is freed once.
        unsafe { LZ4_freeStream(self.0.as_ptr()) };
    }
}

/// A dictionary with its hash table, ready to compress against.
pub struct PreparedDictionary {
    table: Lz4Stream,
    /// The dictionary's bytes, which the hash table points into.
    content: Arc<[u8]>,
}

impl PreparedDictionary {
    pub(super) fn new(content: Arc<[u8]>) -> PreparedDictionary {
        let table = Lz4Stream::new();
        let length = c_int::try_from(content.len()).expect("a dictionary is at most 64 KiB");
        // SAFETY: the stream is valid, and `content` is immutable and lives as long as the stream.
        unsafe { LZ4_loadDictSlow(table.0.as_ptr(), content.as_ptr().cast(), length) };
        PreparedDictionary { table, content }
    }

    /// Switches to `content` unless that is the dictionary already. Hashes it faster and less thoroughly than `new`.
    pub(super) fn load(&mut self, content: &Arc<[u8]>) {
        if Arc::ptr_eq(&self.content, content) {
            return;
        }
        self.content = content.clone();
        let window = &self.content[self.content.len().saturating_sub(WINDOW_BYTES)..];
        // SAFETY: the stream is valid. The call replaces its pointers by ones into `self.content`, which is immutable.
        unsafe { LZ4_loadDict(self.table.0.as_ptr(), window.as_ptr().cast(), window.len() as c_int) };
    }

    pub(super) fn content(&self) -> &Arc<[u8]> {
        &self.content
    }
}

/// The dictionary, if any, that LZ4 compresses a block against.
#[derive(Clone, Copy)]
pub enum Lz4DictionarySource<'a> {
    None,
    Prepared(&'a PreparedDictionary),
    /// A dictionary without a prepared hash table. Building one for each block takes about 3 µs for 10 KB.
    Content(&'a [u8]),
}

/// Compresses values into independent LZ4 blocks.
pub struct Compressor {
    stream: Lz4Stream,
    scratch: Vec<u8>,
}

impl Default for Compressor {
    fn default() -> Compressor {
        Compressor::new()
    }
}

impl Compressor {
    pub(super) fn new() -> Compressor {
        let stream = Lz4Stream::new();
        let scratch = Vec::new();
        Compressor { stream, scratch }
    }

    /// The length of `input` when compressed as an LZ4 block.
    pub(super) fn measure(&mut self, input: &[u8], base: Lz4DictionarySource<'_>) -> usize {
        let mut block = std::mem::take(&mut self.scratch);
        let is_valid = self.compress(input, base, &mut block);
        self.scratch = block;
        if is_valid { self.scratch.len() } else { input.len() }
    }

    /// Replaces the content of `output` by `input` as an LZ4 block. Returns false if `input` is too long for LZ4.
    pub fn compress(&mut self, input: &[u8], base: Lz4DictionarySource<'_>, output: &mut Vec<u8>) -> bool {
        output.clear();
        let Ok(length) = c_int::try_from(input.len()) else {
            return false;
        };
        // SAFETY: a pure function. It returns 0 for a length that LZ4 does not support.
        let bound = unsafe { LZ4_compressBound(length) };
        if bound <= 0 {
            return false;
        }
        output.reserve(bound as usize);
        let stream = self.stream.0.as_ptr();
        // SAFETY: the reset drops the stream's pointers to the previous input and dictionary. The current ones outlive
        // the call, and `output` has a capacity of `bound` bytes, of which the call initializes `written`.
        unsafe {
            LZ4_resetStream_fast(stream);
            match base {
                Lz4DictionarySource::None => LZ4_attach_dictionary(stream, std::ptr::null()),
                Lz4DictionarySource::Prepared(dictionary) => LZ4_attach_dictionary(stream, dictionary.table.0.as_ptr()),
                Lz4DictionarySource::Content(content) => {
                    let window = &content[content.len().saturating_sub(WINDOW_BYTES)..];
                    LZ4_loadDict(stream, window.as_ptr().cast(), window.len() as c_int);
                }
            }
            let from = input.as_ptr().cast();
            let to = output.as_mut_ptr().cast();
            let written = LZ4_compress_fast_continue(stream, from, to, length, bound, ACCELERATION);
            output.set_len(written.max(0) as usize);
        }
        !output.is_empty()
    }
}

/// Decodes `block` into `output`. Returns false unless it is a valid block of exactly that length.
pub fn decompress(block: &[u8], dictionary: &[u8], output: &mut [u8]) -> bool {
    let lengths = [block.len(), output.len(), dictionary.len()].map(c_int::try_from);
    let [Ok(block_length), Ok(capacity), Ok(dictionary_length)] = lengths else {
        return false;
    };
    // SAFETY: each pointer is valid for its length, and this function stays within them for any input.
    let written = unsafe {
        LZ4_decompress_safe_usingDict(
            block.as_ptr().cast(),
            output.as_mut_ptr().cast(),
            block_length,
            capacity,
            dictionary.as_ptr().cast(),
            dictionary_length,
        )
    };
    written == capacity
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn text(length_max: usize) -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0u8..3, 1..length_max)
    }

    proptest! {
        #[test]
        fn blocks_are_independent_of_earlier_ones(
            dictionary in text(3000),
            inputs in prop::collection::vec((text(9000), 0..4usize), 1..5),
        ) {
            let prepared = PreparedDictionary::new(dictionary.clone().into());
            let mut compressor = Compressor::new();
            let mut block = Vec::new();
            let mut reloaded = PreparedDictionary::new(inputs[0].0.clone().into());
            for (input, kind) in inputs {
                reloaded.load(prepared.content());
                let base = match kind {
                    0 => Lz4DictionarySource::None,
                    1 => Lz4DictionarySource::Prepared(&prepared),
                    2 => Lz4DictionarySource::Prepared(&reloaded),
                    _ => Lz4DictionarySource::Content(&dictionary),
                };
                prop_assert!(compressor.compress(&input, base, &mut block));
                let dictionary = if kind > 0 { &dictionary[..] } else { &[] };
                let mut output = vec![0; input.len() + 1];
                prop_assert!(!decompress(&block, dictionary, &mut output), "a wrong length is an error");
                prop_assert!(decompress(&block, dictionary, &mut output[..input.len()]));
                prop_assert_eq!(&output[..input.len()], &input[..]);
            }
        }
    }

    #[test]
    fn zeros_stay_within_the_expansion_bound() {
        let mut block = Vec::new();
        assert!(Compressor::new().compress(&vec![0; 8 << 20], Lz4DictionarySource::None, &mut block));
        assert!(block.len() * EXPANSION_MAX >= 8 << 20);
    }
}
