//! `--io-driver`: the choice between io_uring and epoll.

use super::ConfigError;

/// How the server waits for sockets and files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoDriver {
    /// `auto`: io_uring if available, otherwise epoll and threads.
    Auto,
    /// `io_uring`: fail to start if it is unavailable.
    IoUring,
    /// `epoll`: epoll for sockets and threads for files. Never uses io_uring.
    Epoll,
}

impl IoDriver {
    pub(super) fn from_text(text: &str) -> Result<IoDriver, ConfigError> {
        match text {
            "auto" => Ok(IoDriver::Auto),
            "io_uring" => Ok(IoDriver::IoUring),
            "epoll" => Ok(IoDriver::Epoll),
            _ => Err(ConfigError::new(format!(
                "--io-driver: {text:?} is not one of auto, io_uring, epoll"
            ))),
        }
    }
}
