//! Value compression: each large value is one LZ4 block, compressed against a dictionary of similar values.
//!
//! A value depends on its dictionary and on no other record. So reading any revision costs one block, and a compaction
//! drops or moves values without decoding them. Dictionaries are stored in a tree of their own, are always in memory,
//! and are deleted with the last record that uses them.
//!
//! * **A key's family** is the key up to its last `-` or `/`, which the pods of a ReplicaSet share. For values of 2 KiB
//!   or more, one value of the family becomes its dictionary once it has proved to pay for its own size. A clearly
//!   larger value replaces it, since objects gain fields as they age.
//! * **A key's class** is its first two path segments, such as `/registry/pods/`. Values without a family dictionary
//!   use their class's, which is several samples, at most 64 KiB. From time to time the encoder tries that dictionary
//!   plus the current value on the next 16 values, and adopts it if it saves 8 %. It tracks 128 classes.
//! * **All dictionaries are in memory.** None is added once they fill their share of the budget.
//! * **Encrypted or already compressed values** do not shrink by the required eighth. After eight failures in a row a
//!   class tries only every sixteenth value. These still take part in trials, since small objects such as Leases
//!   compress only with a dictionary. After 1024 failures, values that look random are tried only once in 4096. They
//!   may still be copies of each other.
//! * **Some values are never sampled.** The caller's [`SamplingPolicy`] names their keys.
//! * **The value checksum** lets the hash of a compaction skip reading values. `HashKV` requests still decode all of
//!   them.
//!
//! The value that introduces a dictionary is always compressed with it. A separate thread compresses a checkpoint's
//! values before the checkpoint begins. It groups the values that share a family's dictionary, in batches of 8192, so
//! that it hashes that dictionary once per batch. A checkpoint with less than 256 KiB of such values compresses them
//! itself, in small steps.
//!
//! A record does not name its codec: the flag for a compressed value means LZ4. So another codec needs a new flag in
//! `record` and a new file format. `encoder` and `writer` compress values, both `record` and `raw` decompress them, and
//! `record::parse` bounds a value's length by LZ4's `EXPANSION_MAX`. The stored dictionaries (`table`) and the WAL's
//! delta entries (`state::delta`) use `lz4` too.

mod class;
pub(super) mod dictionaries;
mod dictionary_scan;
mod encoder;
mod family;
pub mod lz4;
mod plan;
mod policy;
mod randomness;
mod retired;
mod samples;
mod table;
mod training;
mod writer;

pub(super) use dictionaries::{Dictionaries, NO_DICTIONARY};
pub use dictionary_scan::DictionaryScan;
pub(super) use encoder::ValueCompressor;
pub(super) use lz4::decompress;
pub use policy::SamplingPolicy;
pub use randomness::looks_random;
pub(super) use retired::RetiredDictionaries;
pub(super) use table::DictionaryTable;
pub(super) use writer::CheckpointValueWriter;
pub use writer::{CompressedValues, CompressionJob};

/// How a store writes large values. It can always read both compressed and uncompressed ones.
#[derive(Clone, Copy, Debug)]
pub struct CompressionOptions {
    /// Whether large values are written compressed (file format 2).
    pub is_enabled: bool,
    /// No dictionary is added once the store's dictionaries take this much memory.
    pub dictionary_bytes: usize,
}

impl CompressionOptions {
    /// Turns compression on or off, with the default memory limit for dictionaries.
    pub fn enabled(is_enabled: bool) -> CompressionOptions {
        CompressionOptions {
            is_enabled,
            dictionary_bytes: crate::limits::pages::DICTIONARIES_BYTES,
        }
    }
}
