//! Hot reload of certificates, keys, CAs and CRLs: a value that is rebuilt when its files change.

use super::files::{LoadedTlsFile, TlsError};
use std::sync::Arc;

/// Builds the value from the files.
type BuildFn<T> = Box<dyn Fn(&[LoadedTlsFile]) -> Result<T, TlsError> + Send + Sync>;

/// A value and its source files. If a reload fails, as when a certificate was replaced but its key not yet, the
/// previous value stays in use.
pub struct ReloadableFileValue<T> {
    files: Vec<LoadedTlsFile>,
    build: BuildFn<T>,
    value: Arc<T>,
    /// A file has changed since the last attempt to build the certificate, CA list or CRL from the files.
    is_stale: bool,
    /// The last error logged, to avoid repeating it.
    logged_error: Option<TlsError>,
}

impl<T> ReloadableFileValue<T> {
    /// Reads the certificate, key, CA or CRL files for the first time, and builds the value.
    pub fn load(
        mut files: Vec<LoadedTlsFile>,
        build: impl Fn(&[LoadedTlsFile]) -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<ReloadableFileValue<T>, TlsError> {
        for file in &mut files {
            file.refresh()?;
        }
        let value = Arc::new(build(&files)?);
        Ok(ReloadableFileValue {
            files,
            build: Box::new(build),
            value,
            is_stale: false,
            logged_error: None,
        })
    }

    /// The value last built successfully from the files.
    pub fn value(&self) -> &Arc<T> {
        &self.value
    }

    /// Reloads the value if a file has changed. Returns whether there is a new value.
    pub fn refresh(&mut self) -> bool {
        match self.rebuild() {
            Ok(None) => false,
            Ok(Some(value)) => {
                self.value = Arc::new(value);
                self.logged_error = None;
                tracing::info!(files = self.names(), "reloaded certificate or key files");
                true
            }
            Err(error) => {
                if self.logged_error.as_ref() != Some(&error) {
                    tracing::error!("failed to reload certificate or key files; keeping the previous ones: {error}");
                    self.logged_error = Some(error);
                }
                false
            }
        }
    }

    fn rebuild(&mut self) -> Result<Option<T>, TlsError> {
        for file in &mut self.files {
            self.is_stale |= file.refresh()?;
        }
        match std::mem::take(&mut self.is_stale) {
            true => (self.build)(&self.files).map(Some),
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
