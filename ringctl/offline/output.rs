//! Prints one row of values in etcdutl's output formats.

pub(crate) use ringctl_output::table::size;

use ringctl_online::terminal::BUFFER_BYTES;
use ringctl_output::stderr_line;
use ringctl_output::table::Table;
use std::error::Error;
use std::io::{self, ErrorKind, Write};
use std::path::Path;

/// `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Comma-separated values
    Simple,
    /// A JSON object
    Json,
    /// One line per value
    Fields,
    /// A human-readable table
    Table,
    /// Stored values as YAML documents; only for dump-db
    Yaml,
}

/// A value and its name in each output format.
pub(crate) struct OutputField {
    /// The value's column heading in the `table` output format.
    pub heading: &'static str,
    /// The value's label in the `fields` output format.
    pub field: &'static str,
    /// The human-readable value.
    pub display: String,
    /// The unformatted value, for the `fields` output format.
    pub value: String,
}

/// Prints `fields`, or `json` in the JSON format.
pub(super) fn row(format: Format, fields: &[OutputField], json: &impl serde::Serialize) -> Result<(), Box<dyn Error>> {
    let text = match format {
        Format::Simple => {
            let display: Vec<&str> = fields.iter().map(|field| field.display.as_str()).collect();
            format!("{}\n", display.join(", "))
        }
        Format::Json => format!("{}\n", serde_json::to_string(json)?),
        Format::Yaml => return Err("yaml is only for dump-db".into()),
        Format::Fields => {
            let lines = fields
                .iter()
                .map(|field| format!("\"{}\" : {}\n", field.field, field.value));
            lines.collect()
        }
        Format::Table => {
            let headings = fields.iter().map(|field| field.heading).collect();
            let rows = vec![fields.iter().map(|field| field.display.clone()).collect()];
            Table { headings, rows }.render()
        }
    };
    print(&text)
}

/// Reports a defragmented file's length before and after. Scripts wait for these words of etcdutl.
pub(super) fn defragmented(file: &Path, before: u64, after: u64) {
    let (file, before, after) = (file.display(), size(before), size(after));
    stderr_line!("finished defragmenting directory: {file}: {after}, {before} before");
}

/// Collects many small pieces of text for [`print`].
#[derive(Default)]
pub(super) struct Buffer(String);

impl Buffer {
    pub(super) fn print(&mut self, text: &str) -> Result<(), Box<dyn Error>> {
        self.0 += text;
        if self.0.len() >= BUFFER_BYTES {
            self.flush()
        } else {
            Ok(())
        }
    }

    pub(super) fn flush(&mut self) -> Result<(), Box<dyn Error>> {
        let printed = print(&self.0);
        self.0.clear();
        printed
    }
}

/// Writes to standard output. A closed pipe, as with `head`, is not an error.
pub(super) fn print(text: &str) -> Result<(), Box<dyn Error>> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => Ok(written?),
    }
}
