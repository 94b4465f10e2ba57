//! Unpacks a snapshot with the library that recognizes its first bytes.

use flate2::read::{DeflateDecoder, GzDecoder, MultiGzDecoder};
use rawzip::{CompressionMethod, RECOMMENDED_BUFFER_SIZE, ZipArchive};
use ringctl_output::table::size;
use ringctl_output::temporary::{self, TemporaryFileError};
use ringd_disk::space::{self, NoSpace};
use ringd_storage::bbolt::{announced_length, is_database};
use ringd_storage::pages::is_page_file;
use std::fs::File;
use std::io::{self, Read, Write};

/// The bytes at the start of a file that cover the header of a packed one, and both meta pages of a database.
const START_BYTES: u64 = 8192;
const CHUNK_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Packing {
    Gzip,
    Zstd,
    Zip,
}

/// Why no database comes out of an input. Each text continues a sentence that begins with the input's name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnpackError {
    #[error("cannot be read: {0}")]
    Unreadable(io::Error),
    #[error("cannot be unpacked: {0}")]
    Decoder(io::Error),
    #[error("needs a temporary copy, but ringctl {0}")]
    Temporary(#[from] TemporaryFileError),
    #[error("needs a temporary copy, but there is {0}; TMPDIR names another directory")]
    NoSpace(#[from] NoSpace),
    #[error("is a terminal; pipe a snapshot into the command, or name its file")]
    Terminal,
    #[error("is empty")]
    Empty,
    #[error("holds neither a snapshot nor a database; ringctl unpacks only one layer of gzip, zstd or zip")]
    Foreign,
    #[error("is a zip archive with {0} files; it must have only the snapshot")]
    ZipEntries(usize),
    #[error("is a zip archive that is encrypted, or not compressed with deflate; unpack it with `unzip`")]
    ZipMethod,
    #[error(
        "needs a temporary copy of more than {}, which is the limit in {}; unpack it into a file, or name a directory \
         with more space in TMPDIR",
        size(*.0), temporary::directory().display()
    )]
    TooLarge(u64),
}

/// Reads as much as [`Packing::of`] needs.
pub fn read_start(input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    input.take(START_BYTES).read_to_end(&mut start)?;
    Ok(start)
}

/// A page file begins with a checksum, which can look like the header of a packed file. So this comes first.
fn is_data(start: &[u8]) -> bool {
    is_database(start) || is_page_file(start)
}

impl Packing {
    pub(super) fn of(start: &[u8]) -> Option<Packing> {
        if is_data(start) {
            None
        } else if GzDecoder::new(start).header().is_some() {
            Some(Packing::Gzip)
        } else if zstd::zstd_safe::get_frame_content_size(start).is_ok() {
            Some(Packing::Zstd)
        } else {
            // Every kind of zip record begins so. rawzip searches from the end instead, where it could take a stored
            // value for the archive.
            start.starts_with(b"PK").then_some(Packing::Zip)
        }
    }
}

/// Writes databases to temporary files.
pub(crate) struct Unpacker<'a> {
    /// What all files together may take, so that a small input cannot fill the disk.
    bytes_max: u64,
    written: u64,
    /// Gets the number of bytes written so far.
    progress: &'a dyn Fn(u64),
}

impl<'a> Unpacker<'a> {
    pub(super) fn new(bytes_max: u64, progress: &'a dyn Fn(u64)) -> Unpacker<'a> {
        Unpacker {
            bytes_max,
            written: 0,
            progress,
        }
    }

    /// Unpacks a database that is read in order. It need not be packed.
    pub(super) fn stream(&mut self, input: &mut dyn Read) -> Result<File, UnpackError> {
        let start = read_start(input).map_err(UnpackError::Unreadable)?;
        let mut whole = start.as_slice().chain(input);
        match Packing::of(&start) {
            None => self.database(&mut whole, UnpackError::Unreadable),
            Some(Packing::Gzip) => self.database(&mut MultiGzDecoder::new(whole), UnpackError::Decoder),
            Some(Packing::Zstd) => {
                let mut decoder = zstd::Decoder::new(whole).map_err(UnpackError::Decoder)?;
                self.database(&mut decoder, UnpackError::Decoder)
            }
            // The list of an archive's files is at its end.
            Some(Packing::Zip) => {
                let archive = self.copy(&mut whole, UnpackError::Unreadable)?;
                self.zip(archive)
            }
        }
    }

    /// Unpacks the only file of a zip archive, as k3s and RKE2 write them.
    pub(super) fn zip(&mut self, file: File) -> Result<File, UnpackError> {
        let corrupt = |error: rawzip::Error| UnpackError::Decoder(io::Error::other(error.to_string()));
        let mut buffer = vec![0; RECOMMENDED_BUFFER_SIZE];
        let archive = ZipArchive::from_file(file, &mut buffer).map_err(corrupt)?;
        let mut entries = archive.entries(&mut buffer);
        let mut last = None;
        let mut count = 0;
        while let Some(entry) = entries.next_entry().map_err(corrupt)? {
            // macOS adds a file's attributes as another file.
            if !entry.is_dir() && !entry.file_path().as_bytes().starts_with(b"__MACOSX/") {
                let method = (!entry.flags().is_encrypted()).then(|| entry.compression_method());
                last = Some((entry.wayfinder(), method));
                count += 1;
            }
        }
        let (position, method) = last.filter(|_| count == 1).ok_or(UnpackError::ZipEntries(count))?;
        let entry = archive.get_entry(position).map_err(corrupt)?;
        let content: Box<dyn Read> = match method {
            Some(CompressionMethod::STORE) => Box::new(entry.reader()),
            Some(CompressionMethod::DEFLATE) => Box::new(DeflateDecoder::new(entry.reader())),
            _ => return Err(UnpackError::ZipMethod),
        };
        self.database(&mut entry.verifying_reader(content), UnpackError::Decoder)
    }

    /// Like [`Self::copy`], but refuses anything else than a database before it takes space.
    fn database(&mut self, input: &mut dyn Read, failed: fn(io::Error) -> UnpackError) -> Result<File, UnpackError> {
        let start = read_start(input).map_err(failed)?;
        if start.is_empty() {
            return Err(UnpackError::Empty);
        }
        if !is_data(&start) {
            return Err(UnpackError::Foreign);
        }
        space::check_directory(&temporary::directory(), announced_length(&start).unwrap_or(0))?;
        self.copy(&mut start.as_slice().chain(input), failed)
    }

    fn copy(&mut self, input: &mut dyn Read, failed: fn(io::Error) -> UnpackError) -> Result<File, UnpackError> {
        let mut file = temporary::file()?;
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let length = match input.read(&mut chunk) {
                Ok(0) => return Ok(file),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result.map_err(failed)?,
            };
            self.written += length as u64;
            if self.written > self.bytes_max {
                return Err(UnpackError::TooLarge(self.bytes_max));
            }
            file.write_all(&chunk[..length]).map_err(TemporaryFileError)?;
            (self.progress)(self.written);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use rawzip::ZipArchiveWriter;
    use std::io::Seek;

    /// bbolt's magic number, and bytes that compress a little.
    fn database() -> Vec<u8> {
        let rest = (0..20_000u32).flat_map(|number| number.wrapping_mul(number).to_le_bytes());
        [0; 16].into_iter().chain(*b"\xed\xda\x0c\xed").chain(rest).collect()
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn zstd(bytes: &[u8]) -> Vec<u8> {
        zstd::encode_all(bytes, 1).unwrap()
    }

    /// The content is stored as it is, whatever `method` claims.
    fn zip(names: &[&str], method: CompressionMethod, content: &[u8]) -> Vec<u8> {
        zip_after(b"", names, method, content)
    }

    fn zip_after(marker: &[u8], names: &[&str], method: CompressionMethod, content: &[u8]) -> Vec<u8> {
        let mut bytes = marker.to_vec();
        let builder = ZipArchiveWriter::builder().with_offset(marker.len() as u64);
        let mut archive = builder.build(&mut bytes);
        for name in names {
            let (mut entry, config) = archive.new_file(*name).compression_method(method).start().unwrap();
            let mut writer = config.wrap(&mut entry);
            writer.write_all(content).unwrap();
            let (_, descriptor) = writer.finish().unwrap();
            entry.finish(descriptor).unwrap();
        }
        archive.finish().unwrap();
        bytes
    }

    fn unpack(mut input: &[u8], bytes_max: u64) -> Result<Vec<u8>, UnpackError> {
        let mut file = Unpacker::new(bytes_max, &|_| {}).stream(&mut input)?;
        let mut bytes = Vec::new();
        file.rewind().and_then(|()| file.read_to_end(&mut bytes)).unwrap();
        Ok(bytes)
    }

    fn packings(database: &[u8]) -> [Vec<u8>; 3] {
        let archive = zip(&["db", "__MACOSX/._db"], CompressionMethod::STORE, database);
        [gzip(database), zstd(database), archive]
    }

    #[test]
    fn every_packing_yields_the_database() {
        let database = database();
        let (first, second) = database.split_at(5000);
        let skipped = b"\x50\x2a\x4d\x18\x01\0\0\0x".to_vec();
        let in_parts = [
            [gzip(first), gzip(second)].concat(),
            [skipped, zstd(first), zstd(second)].concat(),
        ];
        for input in packings(&database).iter().chain(&in_parts).chain([&database]) {
            assert!(unpack(input, u64::MAX).unwrap() == database);
        }
    }

    #[test]
    fn zstd_is_read_around_any_skippable_frame() {
        let database = database();
        for (kind, length) in [(0x50, 0), (0x5e, 9), (0x5f, 3 * START_BYTES as u32)] {
            let header = [[kind, 0x2a, 0x4d, 0x18], length.to_le_bytes()].concat();
            let skipped = [header, vec![b'x'; length as usize]].concat();
            let input = [skipped.clone(), zstd(&database), skipped].concat();
            assert!(unpack(&input, u64::MAX).unwrap() == database, "{kind:x}");
        }
    }

    /// `zip -s` writes the first marker, and PKZIP the second.
    #[test]
    fn split_zip_archive_of_one_part_is_read() {
        let database = database();
        for marker in [b"PK\x07\x08", b"PK00"] {
            let input = zip_after(marker, &["db"], CompressionMethod::STORE, &database);
            assert!(unpack(&input, u64::MAX).unwrap() == database);
        }
    }

    #[test]
    fn padding_gets_the_reason_of_the_library() {
        let database = database();
        let [gzip, zstd, zip] = packings(&database).map(|packed| [packed, vec![0; 512]].concat());
        for (input, reason) in [(gzip, "invalid gzip header"), (zstd, "Unknown frame descriptor")] {
            let error = unpack(&input, u64::MAX).unwrap_err().to_string();
            assert_eq!(error, format!("cannot be unpacked: {reason}"));
        }
        assert!(unpack(&zip, u64::MAX).unwrap() == database);
    }

    #[test]
    fn truncated_input_is_never_taken_for_a_whole_one() {
        for input in packings(&database()) {
            assert!(unpack(&input[..5], u64::MAX).is_err());
            for length in [40, input.len() / 2, input.len() - 1] {
                let result = unpack(&input[..length], u64::MAX).map(|bytes| bytes.len());
                assert!(matches!(result, Err(UnpackError::Decoder(_))), "{length}: {result:?}");
            }
        }
    }

    #[test]
    fn changed_byte_in_a_zip_archive_is_noticed() {
        let mut input = zip(&["db"], CompressionMethod::STORE, &database());
        input[30_000] ^= 1;
        assert!(matches!(unpack(&input, u64::MAX), Err(UnpackError::Decoder(_))));
    }

    #[test]
    fn size_limit_is_exact() {
        let database = database();
        let length = database.len() as u64;
        assert!(unpack(&gzip(&database), length).is_ok());
        for input in packings(&database) {
            assert!(matches!(unpack(&input, length - 1), Err(UnpackError::TooLarge(_))));
        }
    }

    #[test]
    fn other_content_is_named() {
        let tar = [&[b'x'; 257][..], b"ustar"].concat();
        for (input, text) in [
            (Vec::new(), "is empty"),
            (gzip(b""), "is empty"),
            (zstd(&[0; 100_000]), "neither a snapshot"),
            (gzip(&tar), "only one layer of gzip"),
            (gzip(&zstd(&database())), "only one layer of gzip"),
            (b"\xfd7zXZ\0".to_vec(), "only one layer of gzip"),
            (zip(&["a", "b"], CompressionMethod::STORE, &database()), "with 2 files"),
            (
                zip(&["a"], CompressionMethod::SHRUNK, &database()),
                "not compressed with",
            ),
        ] {
            let error = unpack(&input, u64::MAX).unwrap_err().to_string();
            assert!(error.contains(text), "{text}: {error}");
        }
    }

    #[test]
    fn database_that_begins_like_a_header_is_not_packed() {
        let mut database = database();
        database[..3].copy_from_slice(b"\x1f\x8b\x08");
        assert_eq!(Packing::of(&database), None);
    }
}
