//! Chooses which of a peer's URLs to use.

use std::io;

/// Selects a peer URL: keeps one until it fails, then moves to the next.
#[derive(Debug, Default)]
pub(crate) struct UrlPicker {
    urls: Vec<String>,
    picked: usize,
}

impl UrlPicker {
    pub(super) fn new(mut urls: Vec<String>) -> UrlPicker {
        urls.truncate(crate::limits::transport::URLS_MAX);
        UrlPicker { urls, picked: 0 }
    }

    pub(super) fn urls(&self) -> &[String] {
        &self.urls
    }

    /// The URL in use.
    pub(crate) fn pick(&self) -> io::Result<String> {
        let none = || io::Error::new(io::ErrorKind::NotFound, "peer has no known URLs");
        self.urls.get(self.picked).cloned().ok_or_else(none)
    }

    /// Switches to the peer's next URL after `url` failed, unless another failure has already caused that switch.
    pub(crate) fn failed(&mut self, url: &str) {
        if self.urls.get(self.picked).is_some_and(|picked| picked == url) {
            self.picked = (self.picked + 1) % self.urls.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_url_is_used_when_one_fails() {
        let mut picker = UrlPicker::new(vec!["a".into(), "b".into()]);
        assert_eq!(picker.pick().unwrap(), "a");
        picker.failed("b");
        assert_eq!(picker.pick().unwrap(), "a");
        picker.failed("a");
        assert_eq!(picker.pick().unwrap(), "b");
        picker.failed("b");
        assert_eq!(picker.pick().unwrap(), "a");
        assert!(UrlPicker::default().pick().is_err());
    }
}
