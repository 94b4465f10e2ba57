//! The output of `get`. It is formatted in parts, so that it need not fit in memory.

use super::kv::push_document;
use super::text::TextOutputBuffer;
use super::{Format, Output, Printer};
use crate::failure::Result;
use crate::json::{Json, JsonObjectBuilder};
use crate::terminal;
use prost::Message;
use ringctl_kubernetes::stored::{self, Documents};
use ringd_client::proto::{KeyValue, RangeResponse};

/// The number of `RangeResponse.kvs`.
const PAIRS_FIELD: u32 = 2;

/// Formats the start of a response, any number of its pairs, and its end. The start can be asked for last.
pub struct RangePrinter {
    printer: Printer,
    has_pairs: bool,
    /// The number of values that `-w yaml` did not show in full.
    incomplete: usize,
}

impl RangePrinter {
    pub fn new(printer: Printer) -> Result<RangePrinter> {
        if printer.format == Format::Table {
            return Err(printer.unsupported());
        }
        Ok(RangePrinter {
            printer,
            has_pairs: false,
            incomplete: 0,
        })
    }

    pub fn print(mut self, response: &RangeResponse) -> Result {
        self.print_start(response)?;
        self.format_pairs(&response.kvs, |text| terminal::write(text))?;
        self.print_end(response)
    }

    /// `first` is the first part, or has the totals of the pairs that are formatted already.
    pub fn print_start(&self, first: &RangeResponse) -> Result {
        let header = first.header;
        let mut text = self.text();
        match self.printer.format {
            Format::Fields => text.header(&header),
            Format::Json => _ = text.push(json_start(first, self.has_pairs)),
            Format::Protobuf => {
                _ = text.push(
                    RangeResponse {
                        header,
                        ..Default::default()
                    }
                    .encode_to_vec(),
                )
            }
            Format::Simple | Format::Yaml | Format::Table => {}
        }
        terminal::write(text.into_bytes())
    }

    /// Passes the text of the next pairs to `write`.
    pub fn format_pairs(&mut self, pairs: &[KeyValue], mut write: impl FnMut(&[u8]) -> Result) -> Result {
        let mut text = self.text();
        let mut documents = Documents::default();
        // A format uses only one of the two.
        let mut flush = |text: &mut TextOutputBuffer, documents: &mut Documents| {
            write(if documents.text.is_empty() {
                text.bytes()
            } else {
                documents.text.as_bytes()
            })?;
            text.bytes().clear();
            documents.text.clear();
            Ok(())
        };
        for pair in pairs {
            match self.printer.format {
                Format::Simple | Format::Table => text.key_value(pair),
                Format::Fields => text.key_value_fields("", pair),
                Format::Json => _ = text.push(json_separator(self.has_pairs)).push(pair.to_json()),
                Format::Protobuf => prost::encoding::message::encode(PAIRS_FIELD, pair, text.bytes()),
                Format::Yaml => push_document(&mut documents, "", pair),
            }
            self.has_pairs = true;
            if text.bytes().len() + documents.text.len() >= terminal::BUFFER_BYTES {
                flush(&mut text, &mut documents)?;
            }
        }
        self.incomplete += documents.incomplete;
        flush(&mut text, &mut documents)
    }

    /// Prints the `more` and `count` of `last`.
    pub fn print_end(self, last: &RangeResponse) -> Result {
        let (more, count) = (last.more, last.count);
        let mut text = self.text();
        match self.printer.format {
            Format::Fields => end_fields(&mut text, last),
            Format::Json => text.line(json_end(last, self.has_pairs)),
            Format::Protobuf => {
                _ = text.push(
                    RangeResponse {
                        more,
                        count,
                        ..Default::default()
                    }
                    .encode_to_vec(),
                )
            }
            Format::Simple | Format::Yaml | Format::Table => {}
        }
        stored::warn_of_incomplete(self.incomplete);
        terminal::write(text.into_bytes())
    }

    fn text(&self) -> TextOutputBuffer {
        TextOutputBuffer::new(self.printer.is_hex, self.printer.is_value_only)
    }
}

fn json_start(first: &RangeResponse, has_pairs: bool) -> String {
    let is_followed = has_pairs || !first.kvs.is_empty() || first.more || first.count != 0;
    let separator = if is_followed && first.header.is_some() { "," } else { "" };
    ["{", JsonObjectBuilder::with_header(&first.header).fields(), separator].concat()
}

fn json_separator(follows_pair: bool) -> &'static str {
    if follows_pair { "," } else { "\"kvs\":[" }
}

fn json_end(response: &RangeResponse, has_pairs: bool) -> String {
    let totals = (JsonObjectBuilder::new().optional("more", &response.more)).optional("count", &response.count);
    let separator = if has_pairs && !totals.fields().is_empty() {
        ","
    } else {
        ""
    };
    [if has_pairs { "]" } else { "" }, separator, totals.fields(), "}"].concat()
}

fn end_fields(text: &mut TextOutputBuffer, response: &RangeResponse) {
    text.field("More", response.more);
    text.field("Count", response.count);
}

/// A response within that of a transaction.
impl Output for RangeResponse {
    fn simple(&self, text: &mut TextOutputBuffer) {
        self.kvs.iter().for_each(|pair| text.key_value(pair));
    }

    fn json(&self, _: bool) -> String {
        let mut text = json_start(self, false);
        for (index, pair) in self.kvs.iter().enumerate() {
            text.extend([json_separator(index > 0), &pair.to_json()]);
        }
        text + &json_end(self, !self.kvs.is_empty())
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        text.header(&self.header);
        self.kvs.iter().for_each(|pair| text.key_value_fields("", pair));
        end_fields(text, self);
        Some(())
    }
}
