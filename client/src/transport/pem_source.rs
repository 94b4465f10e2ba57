//! Certificates and keys in PEM, as fixed text or as files that are read again.

use crate::{Error, Result};
use std::io;
use std::path::{Path, PathBuf};

pub(super) type ReadFile = fn(&Path) -> io::Result<Vec<u8>>;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct PemSource {
    /// The file that [`Self::refresh`] reads.
    pub file: Option<PathBuf>,
    text: Vec<u8>,
}

impl PemSource {
    pub(crate) fn from_text(text: impl Into<Vec<u8>>) -> Self {
        Self {
            file: None,
            text: text.into(),
        }
    }

    pub(crate) fn from_file(path: impl Into<PathBuf>) -> Self {
        Self {
            file: Some(path.into()),
            text: Vec::new(),
        }
    }

    pub(crate) fn refresh(&mut self, read: Option<ReadFile>) -> Result<()> {
        let Some(path) = &self.file else { return Ok(()) };
        let text = read.map_or_else(|| std::fs::read(path), |read| read(path));
        self.text = text.map_err(|error| Error::Config(format!("{}: {error}", path.display())))?;
        // A pipe can be read only once.
        self.file
            .take_if(|path| path.metadata().is_ok_and(|found| !found.is_file()));
        Ok(())
    }

    /// The text with each marker at the start of a line. rustls silently skips any other block, such as the second of
    /// two concatenated files.
    pub(crate) fn text(&self) -> Vec<u8> {
        let text = String::from_utf8_lossy(&self.text).replace('\u{feff}', "");
        let text = text.replace("----------BEGIN ", "-----\n-----BEGIN ");
        text.lines()
            .flat_map(|line| line.trim().bytes().chain(*b"\n"))
            .collect()
    }
}
