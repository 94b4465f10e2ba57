//! Reads the repository's files.

use std::fs;
use std::path::Path;

/// A Rust source file.
pub struct RustSourceFile {
    /// The file's path, relative to the repository root.
    pub path: String,
    pub text: String,
}

impl RustSourceFile {
    pub fn new(path: &str, text: &str) -> RustSourceFile {
        RustSourceFile {
            path: path.to_string(),
            text: text.to_string(),
        }
    }
}

/// The repository root.
pub fn root() -> &'static Path {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().nth(2).expect("this package is in tests/checks")
}

/// Reads a file, given its path relative to the repository root.
pub fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("failed to read {path}: {error}"))
}

/// The entries of a directory as sorted paths. All paths are relative to the repository root.
pub fn list(directory: &str) -> Vec<String> {
    let entries = fs::read_dir(root().join(directory));
    let entries = entries.unwrap_or_else(|error| panic!("failed to list {directory}: {error}"));
    let names = entries.map(|entry| entry.expect("a readable directory entry").file_name());
    let mut paths: Vec<String> = names.map(|name| format!("{directory}/{}", name.display())).collect();
    paths.sort();
    paths
}

/// Whether this is the `target` directory of a package. A module can have that name too.
fn is_build_output(path: &str) -> bool {
    path.ends_with("/target") && root().join(path).with_file_name("Cargo.toml").exists()
}

/// The paths of the files with this ending below the directories, except for cargo's build output.
pub fn files(directories: &[&str], ending: &str) -> Vec<String> {
    let mut found = Vec::new();
    for path in directories.iter().flat_map(|directory| list(directory)) {
        if path.ends_with(ending) {
            found.push(path);
        } else if root().join(&path).is_dir() && !is_build_output(&path) {
            found.extend(files(&[&path], ending));
        }
    }
    found
}

/// Every `.rs` file below the directories.
pub fn rust_files(directories: &[&str]) -> Vec<RustSourceFile> {
    let paths = files(directories, ".rs");
    paths
        .iter()
        .map(|path| RustSourceFile::new(path, &read(path)))
        .collect()
}

/// Fails with one line per problem, so that a single run shows all of them.
#[track_caller]
pub fn assert_none(problems: impl IntoIterator<Item = String>) {
    let problems: Vec<String> = problems.into_iter().collect();
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}
