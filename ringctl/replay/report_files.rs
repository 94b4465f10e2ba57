//! The two files of a report: the page, and the JSON beside it.

use super::page;
use super::report::Report;
use ringctl_output::output_file;
use ringctl_output::stderr_line;
use std::error::Error;
use std::io::Write;
use std::path::{Path, PathBuf, absolute};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The first field of a report.
const JSON_START: &[u8] = b"{\n  \"capture\": {";

pub(super) struct ReportFiles {
    page: PathBuf,
    json: PathBuf,
}

fn is_earlier_report(start: &[u8], _length: u64) -> bool {
    let title = format!("<title>{}</title>", page::TITLE);
    start.starts_with(JSON_START) || String::from_utf8_lossy(start).contains(&title)
}

impl ReportFiles {
    /// Checks that the files can be written, before the runs spend their time.
    pub(super) fn check(page: &Path) -> Result<ReportFiles> {
        let json = page.with_extension("json");
        for path in [page, &json] {
            let unusable =
                |cause: &dyn std::fmt::Display| format!("{}: {cause}; name another file with --report", path.display());
            if path.is_dir() || page == json {
                return Err(unusable(&"this is no name for a page").into());
            }
            output_file::must_keep(path, is_earlier_report)?;
            tempfile::tempfile_in(absolute(path)?.with_file_name("")).map_err(|error| unusable(&error))?;
        }
        Ok(ReportFiles {
            page: page.to_path_buf(),
            json,
        })
    }

    pub(super) fn write(&self, report: &Report) -> Result<()> {
        let json = serde_json::to_string_pretty(report)? + "\n";
        for (path, text) in [(&self.page, page::render(report)), (&self.json, json)] {
            if output_file::must_keep(path, is_earlier_report)? {
                output_file::keep(path, "replay")?;
            }
            let written = output_file::create_private(path).and_then(|mut file| file.write_all(text.as_bytes()));
            written.map_err(|error| format!("failed to write {}: {error}", path.display()))?;
        }
        stderr_line!("Wrote {} and {}", self.page.display(), self.json.display());
        Ok(())
    }
}
