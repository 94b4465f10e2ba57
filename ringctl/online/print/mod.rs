//! The output formats of `--write-out`.
//!
//! Each response implements [`Output`]. Not every response has every format, exactly as in etcdctl.

mod auth;
mod kv;
mod lease;
mod maintenance;
mod member;
mod range;
mod text;

pub use auth::{RolePermissions, UserRoles};
pub use lease::LeaseDetails;
pub use maintenance::{DowngradeResult, EndpointHash, EndpointHealth, EndpointStatus};
pub use member::{MemberList, MembershipChange, startup_settings};
pub use range::RangePrinter;

use super::failure::{Failure, Result};
use super::json::JsonObjectBuilder;
use super::terminal;
use prost::Message;
use ringctl_kubernetes::stored::{self, Documents};
use ringctl_output::table::Table;
use ringd_client::proto::{LeaseRevokeResponse, ResponseHeader};
use text::TextOutputBuffer;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
    /// Stored values as YAML documents, which etcdctl does not have.
    Yaml,
}

const FORMATS: [(&str, Format); 5] = [
    ("simple", Format::Simple),
    ("fields", Format::Fields),
    ("json", Format::Json),
    ("protobuf", Format::Protobuf),
    ("table", Format::Table),
];

/// The result of a command. A method returns `None` if the result does not have that format.
pub trait Output {
    fn simple(&self, text: &mut TextOutputBuffer);

    fn json(&self, is_hex: bool) -> String;

    fn fields(&self, _text: &mut TextOutputBuffer) -> Option<()> {
        None
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    fn table(&self) -> Option<Table> {
        None
    }

    fn yaml(&self) -> Option<Documents> {
        None
    }
}

#[derive(Clone, Copy)]
pub struct Printer {
    pub format: Format,
    is_hex: bool,
    /// Omits keys from the `simple` format.
    pub is_value_only: bool,
}

impl Printer {
    pub(super) const YAML: Printer = Printer {
        format: Format::Yaml,
        is_hex: false,
        is_value_only: false,
    };

    pub(super) fn new(format: &str, is_hex: bool) -> Result<Printer> {
        let known = FORMATS.iter().find(|(name, _)| *name == format);
        let (_, format) = *known.ok_or_else(|| Failure::bad_feature("unsupported output format"))?;
        Ok(Printer {
            format,
            is_hex,
            is_value_only: false,
        })
    }

    pub fn print(&self, output: &(impl Output + ?Sized)) -> Result {
        let mut text = TextOutputBuffer::new(self.is_hex, self.is_value_only);
        let bytes = match self.format {
            Format::Simple => {
                output.simple(&mut text);
                Some(text.into_bytes())
            }
            Format::Fields => output.fields(&mut text).map(|()| text.into_bytes()),
            Format::Json => Some((output.json(self.is_hex) + "\n").into_bytes()),
            Format::Protobuf => output.protobuf(),
            Format::Table => output.table().map(|table| table.render().into_bytes()),
            Format::Yaml => output.yaml().map(|documents| {
                stored::warn_of_incomplete(documents.incomplete);
                documents.text.into_bytes()
            }),
        };
        terminal::write(bytes.ok_or_else(|| self.unsupported())?)
    }

    fn unsupported(&self) -> Failure {
        let name = FORMATS.iter().find(|(_, format)| *format == self.format);
        let name = name.map_or("", |(name, _)| name);
        Failure::bad_feature(format!("{name} not supported as output format"))
    }
}

/// A response that has only a header, and the line that stands for it in the `simple` format.
pub struct HeaderOnlyOutput {
    header: Option<ResponseHeader>,
    message: Vec<u8>,
    has_fields: bool,
}

impl HeaderOnlyOutput {
    pub fn new(header: Option<ResponseHeader>, message: impl Into<Vec<u8>>) -> HeaderOnlyOutput {
        HeaderOnlyOutput {
            header,
            message: message.into(),
            has_fields: true,
        }
    }

    pub fn without_fields_format(mut self) -> HeaderOnlyOutput {
        self.has_fields = false;
        self
    }
}

impl Output for HeaderOnlyOutput {
    fn simple(&self, text: &mut TextOutputBuffer) {
        text.line(&self.message);
    }

    fn json(&self, _: bool) -> String {
        JsonObjectBuilder::with_header(&self.header).finish()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        self.has_fields.then(|| text.header(&self.header))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        // Every response with only a header has the same protobuf encoding, so any such type will do.
        Some(LeaseRevokeResponse { header: self.header }.encode_to_vec())
    }
}
