//! Compiles `proto/*.proto` to Rust without a system protoc, and attaches the documentation of `proto/docs.txt`.

use prost::Message;
use std::{env, error::Error, fs, path::PathBuf};

/// The messages of `proto::admin` that have gained fields, with their last field number in 0.2.0. A new field would
/// break the struct literals of programs, so only `proto::admin_latest` has it.
const RELEASED_FIELDS: [(&str, i32); 6] = [
    ("StandbyState", 3),
    ("StandbySource", 7),
    ("StandbyStatusResponse", 4),
    ("StandbyChangeRequest", 7),
    ("StandbyAppendRequest", 5),
    ("AccountsExportRequest", 0),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let mut descriptors = protox::compile(["rpc.proto", "lock.proto", "election.proto", "ringd.proto"], ["proto"])?;
    let directory = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(directory.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let mut config = prost_build::Config::new();
    for line in fs::read_to_string("proto/docs.txt")?.lines() {
        let Some((path, text)) = line.split_once(": ").filter(|_| !line.starts_with('#')) else {
            continue;
        };
        let attribute = format!("#[doc = {text:?}]");
        if path.contains('.') {
            config.field_attribute(path, attribute);
        } else {
            config.message_attribute(path, attribute);
        }
    }
    config
        .bytes(["."])
        .out_dir(&directory)
        .compile_fds(descriptors.clone())?;
    fs::rename(directory.join("ringdpb.rs"), directory.join("ringdpb_latest.rs"))?;
    for message in descriptors.file.iter_mut().flat_map(|file| &mut file.message_type) {
        if let Some((_, last)) = RELEASED_FIELDS.iter().find(|(name, _)| *name == message.name()) {
            message.field.retain(|field| field.number() <= *last);
        }
    }
    config.compile_fds(descriptors)?;
    Ok(())
}
