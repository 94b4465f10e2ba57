//! Compiles `proto/*.proto` to Rust without a system protoc, and attaches the documentation of `proto/docs.txt`.

use prost::Message;
use std::{env, error::Error, fs, path::PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(["rpc.proto", "lock.proto", "election.proto", "ringd.proto"], ["proto"])?;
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
    config.bytes(["."]).out_dir(&directory).compile_fds(descriptors)?;
    Ok(())
}
