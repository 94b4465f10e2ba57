//! A protoc substitute for building tests/clients. Supports the arguments that prost-build passes: `protoc
//! [--include_imports] [--include_source_info] -o DESCRIPTORS [-I DIRECTORY]... FILE...`.

use std::error::Error;
use std::path::PathBuf;

fn main() -> Result<(), Box<dyn Error>> {
    let (mut output, mut directories, mut files) = (None, Vec::new(), Vec::new());
    let (mut imports, mut source_info) = (false, false);
    let mut arguments = std::env::args_os().skip(1);
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().map(PathBuf::from).ok_or("a flag is missing its value");
        match argument.to_str() {
            Some("--include_imports") => imports = true,
            Some("--include_source_info") => source_info = true,
            Some("-o") => output = Some(value()?),
            Some("-I") => directories.push(value()?),
            Some(flag) if flag.starts_with('-') => return Err(format!("unsupported flag {flag}").into()),
            _ => files.push(PathBuf::from(argument)),
        }
    }
    let mut compiler = protox::Compiler::new(directories)?;
    compiler.include_imports(imports).include_source_info(source_info);
    compiler.open_files(files)?;
    std::fs::write(output.ok_or("-o is missing")?, compiler.encode_file_descriptor_set())?;
    Ok(())
}
