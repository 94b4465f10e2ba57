//! What ringctl writes: messages on standard error, tables, text, HTML, progress bars, and output and temporary files.

#![deny(clippy::print_stderr)]
#![warn(unreachable_pub)]

pub mod columns;
pub mod html;
pub mod output_file;
pub mod progress;
pub mod stderr;
pub mod table;
pub mod temporary;
pub mod text;
