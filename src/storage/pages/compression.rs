//! Value compression: each large value is one LZ4 block, compressed against a dictionary of similar values.
//!
//! A value depends on its dictionary and on no other record. So reading any revision costs one block, and a compaction
//! drops or moves values without decoding them. Dictionaries are stored in a tree of their own, are always in memory,
//! and are deleted with the last record that uses them.

mod class;
mod dictionaries;
mod encoder;
mod family;
pub mod lz4;
mod plan;
mod retired;
mod samples;
mod survey;
mod table;
mod training;
mod writer;

pub(super) use dictionaries::{Dictionaries, NO_DICTIONARY};
pub(super) use encoder::ValueCompressor;
pub(super) use lz4::{EXPANSION_MAX, decompress};
pub(super) use retired::RetiredDictionaries;
pub use survey::DictionarySurvey;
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
