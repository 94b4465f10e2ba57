//! A value made of files, made anew when they change.

use super::files::{File, TlsError};
use std::sync::Arc;

/// What makes a value of files.
type Make<T> = Box<dyn Fn(&[File]) -> Result<T, TlsError> + Send + Sync>;

/// The value, and the files. While these make none, as when one of two was exchanged, the last one stays.
pub struct Reloadable<T> {
    files: Vec<File>,
    make: Make<T>,
    value: Arc<T>,
    /// A file changed since the value was made or tried.
    is_stale: bool,
    /// What was last said to be wrong.
    told: Option<TlsError>,
}

impl<T> Reloadable<T> {
    /// Reads the files for the first time.
    pub fn load(
        mut files: Vec<File>,
        make: impl Fn(&[File]) -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Reloadable<T>, TlsError> {
        for file in &mut files {
            file.refresh()?;
        }
        let value = Arc::new(make(&files)?);
        Ok(Reloadable {
            files,
            make: Box::new(make),
            value,
            is_stale: false,
            told: None,
        })
    }

    /// The value that counts now.
    pub fn value(&self) -> &Arc<T> {
        &self.value
    }

    /// Looks at the files. Whether there is a new value.
    pub fn refresh(&mut self) -> bool {
        match self.made_anew() {
            Ok(None) => false,
            Ok(Some(value)) => {
                self.value = Arc::new(value);
                self.told = None;
                tracing::info!(files = self.names(), "took up new files");
                true
            }
            Err(error) => {
                if self.told.as_ref() != Some(&error) {
                    tracing::error!("what was there before stays in force: {error}");
                    self.told = Some(error);
                }
                false
            }
        }
    }

    fn made_anew(&mut self) -> Result<Option<T>, TlsError> {
        for file in &mut self.files {
            self.is_stale |= file.refresh()?;
        }
        match std::mem::take(&mut self.is_stale) {
            true => (self.make)(&self.files).map(Some),
            false => Ok(None),
        }
    }

    fn names(&self) -> String {
        let names: Vec<String> = self
            .files
            .iter()
            .map(|file| file.path().display().to_string())
            .collect();
        names.join(", ")
    }
}
