//! Definitions shared by all runtimes: the sizes, the log file, and the request and response formats.

use clap::Args;
use ringd::io::buffer::AlignedBuffer;
use ringd::limits;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

/// The size of a request, which consists of its number, repeated.
pub const REQUEST_BYTES: usize = 256;
/// The size of a response: the request's number and its log position.
pub const ANSWER_BYTES: usize = 16;
/// The alignment of writes, as O_DIRECT requires.
pub const BLOCK_BYTES: usize = 4096;
/// The size of the file, a circular buffer that holds the tail of an unbounded log.
pub const FILE_BYTES: u64 = 16 << 20;
/// The file is created with writes of this size.
const PIECE_BYTES: usize = 1 << 20;
/// The log position of a request that was not written.
pub const NOWHERE: u64 = u64::MAX;
/// The io_uring size for every runtime: enough for one operation per connection.
pub const RING_ENTRIES: u32 = limits::SERVE_RING_ENTRIES;

/// Open flags for all runtimes but ringd's. ringd sets RWF_DSYNC on each write, which the others cannot; O_DSYNC has
/// the same effect.
pub const DURABLE: i32 = libc::O_DIRECT | libc::O_DSYNC;

const NUMBER_BYTES: usize = size_of::<u64>();

pub type Request = [u8; REQUEST_BYTES];
pub type Answer = [u8; ANSWER_BYTES];

/// The server's options.
#[derive(Args)]
pub struct Job {
    /// The listen address; with port 0, the system chooses a port
    #[arg(long, default_value = "127.0.0.1:0")]
    pub listen: SocketAddr,
    /// The directory for the file `log`
    #[arg(long)]
    pub directory: PathBuf,
    /// Respond immediately, without writing
    #[arg(long)]
    pub no_write: bool,
}

impl Job {
    /// The path of the log file.
    pub fn path(&self) -> PathBuf {
        self.directory.join("log")
    }

    /// Creates the file with all blocks written, so that later writes change no metadata. None of it may be in the page
    /// cache, or the kernel would hand the first write there to a worker thread.
    pub fn make_file(&self) -> io::Result<()> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);
        let mut file = options.custom_flags(libc::O_DIRECT).open(self.path())?;
        let piece = AlignedBuffer::zeroed(PIECE_BYTES);
        for _ in 0..FILE_BYTES / PIECE_BYTES as u64 {
            file.write_all(&piece)?;
        }
        file.sync_all()
    }

    /// Opens the file for durable writes, for runtimes that accept a `std::fs::File`.
    pub fn open_file(&self) -> io::Result<File> {
        OpenOptions::new().write(true).custom_flags(DURABLE).open(self.path())
    }
}

/// Prints the listen address for the parent process.
pub fn announce(address: impl std::fmt::Display) {
    println!("listening on {address}");
}

/// Exits after a failed write, since no further request can be acknowledged.
pub fn exit_on_write_error(error: impl std::fmt::Display) -> ! {
    eprintln!("executors: a write failed: {error}");
    std::process::exit(1)
}

/// The request with a number.
pub fn request(number: u64) -> Request {
    let mut request = [0; REQUEST_BYTES];
    for part in request.chunks_exact_mut(NUMBER_BYTES) {
        part.copy_from_slice(&number.to_le_bytes());
    }
    request
}

/// The response to a request stored at log position `place`.
pub fn answer(request: &Request, place: u64) -> Answer {
    let mut answer = [0; ANSWER_BYTES];
    answer[..NUMBER_BYTES].copy_from_slice(&request[..NUMBER_BYTES]);
    answer[NUMBER_BYTES..].copy_from_slice(&place.to_le_bytes());
    answer
}

/// Decodes a response into the request number and the log position.
pub fn read_answer(answer: &Answer) -> (u64, u64) {
    let word = |at: usize| u64::from_le_bytes(std::array::from_fn(|byte| answer[at + byte]));
    (word(0), word(NUMBER_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_names_its_request_and_place() {
        assert_eq!(read_answer(&answer(&request(77), 4096)), (77, 4096));
    }
}
