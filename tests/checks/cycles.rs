//! A package's files must not depend on each other in a cycle, or none of them could be read or changed alone.
//!
//! A file depends on the files whose items it names, and on the `mod.rs` through whose re-export it names one. A type's
//! file also depends on every file with an `impl` of that type, because users of the type cannot tell them apart. Only
//! a file's dependencies on its own ancestors are ignored, so a cycle is also found if it passes through a `mod.rs`.

use crate::sources::{RustSourceFile, assert_none};
use crate::syntax::{ModuleSummary, PACKAGES, Path, crate_modules};
use std::collections::{BTreeMap, BTreeSet};

/// How many re-exports a lookup follows. Glob imports can form loops.
const REEXPORTS_MAX: usize = 4;

/// Resolves paths to the files that define them. A file is identified by its index in `modules`.
pub struct ModulePathResolver<'a> {
    modules: &'a [ModuleSummary],
    indexes: BTreeMap<&'a [String], usize>,
}

impl<'a> ModulePathResolver<'a> {
    pub fn new(modules: &'a [ModuleSummary]) -> ModulePathResolver<'a> {
        let indexes = modules
            .iter()
            .enumerate()
            .map(|(index, module)| (&module.path[..], index));
        ModulePathResolver {
            modules,
            indexes: indexes.collect(),
        }
    }

    /// Makes a path used in `module` relative to the crate root. `None` unless it begins with `crate` or a submodule.
    fn absolute(&self, module: &ModuleSummary, path: &[String]) -> Option<Path> {
        if path.first()? == "crate" {
            return Some(path[1..].to_vec());
        }
        let absolute = [&module.path, path].concat();
        self.indexes
            .contains_key(&absolute[..=module.path.len()])
            .then_some(absolute)
    }

    /// The file that defines an absolute path.
    fn find(&self, path: &[String], reexports_left: usize) -> Option<usize> {
        let mut prefixes = (0..=path.len()).rev();
        let (index, rest) = prefixes.find_map(|length| Some((*self.indexes.get(&path[..length])?, &path[length..])))?;
        let module = &self.modules[index];
        let Some(name) = rest
            .first()
            .filter(|name| reexports_left > 0 && !module.defined.contains(*name))
        else {
            return Some(index);
        };
        let mut imports = module.imports.iter().filter(|(bound, _)| bound == name || bound == "*");
        let reexported = imports.find_map(|(bound, import)| {
            let target = match bound.as_str() {
                "*" => [&import[..import.len() - 1], rest].concat(),
                _ => [import, &rest[1..]].concat(),
            };
            self.find(&self.absolute(module, &target)?, reexports_left - 1)
        });
        Some(reexported.unwrap_or(index))
    }

    /// The file that defines a path used in `module`. `None` for a path into another crate.
    pub fn resolve(&self, module: &ModuleSummary, path: &[String]) -> Option<usize> {
        self.find(&self.absolute(module, path)?, REEXPORTS_MAX)
    }

    /// The direct dependencies of each file.
    fn dependencies(&self) -> Vec<BTreeSet<usize>> {
        let mut edges = vec![BTreeSet::new(); self.modules.len()];
        for (index, module) in self.modules.iter().enumerate() {
            let resolve = |path: &Path| self.resolve(module, path);
            for (_, path) in &module.references {
                let named = self.absolute(module, path).and_then(|path| self.find(&path, 0));
                edges[index].extend(named.into_iter().chain(resolve(path)));
            }
            for (name, path) in module
                .imports
                .iter()
                .filter(|(name, _)| module.implemented.contains(name))
            {
                if let Some(owner) = resolve(path).filter(|owner| self.modules[*owner].defined.contains(name)) {
                    edges[owner].insert(index);
                }
            }
        }
        for (module, targets) in self.modules.iter().zip(&mut edges) {
            targets.retain(|target| !module.path.starts_with(&self.modules[*target].path));
        }
        edges
    }
}

/// The strongly connected components with more than one file, each as a list of its files.
fn cycles(modules: &[ModuleSummary]) -> Vec<String> {
    let edges = ModulePathResolver::new(modules).dependencies();
    let reachable: Vec<BTreeSet<usize>> = (0..modules.len())
        .map(|start| {
            let (mut seen, mut stack) = (BTreeSet::new(), vec![start]);
            while let Some(index) = stack.pop() {
                stack.extend(edges[index].iter().filter(|target| seen.insert(**target)));
            }
            seen
        })
        .collect();
    let mut cycles = BTreeSet::new();
    for (start, targets) in reachable.iter().enumerate() {
        let component = targets.iter().filter(|target| reachable[**target].contains(&start));
        let files: Vec<&str> = component.map(|index| modules[*index].file.as_str()).collect();
        cycles.extend((files.len() > 1).then(|| files.join(", ")));
    }
    cycles.into_iter().collect()
}

#[test]
fn files_have_no_dependency_cycles() {
    let cycles = PACKAGES.values().flat_map(|modules| cycles(modules));
    assert_none(cycles.map(|files| format!("dependency cycle: {files}")));
}

#[test]
fn planted_cycles_are_found() {
    let cycles_between = |b: &str, c: &str| {
        cycles(&crate_modules(
            "x/src",
            &[
                RustSourceFile::new("x/src/a/mod.rs", "mod b; pub mod c; pub use b::{B, help as assist};"),
                RustSourceFile::new("x/src/a/b.rs", b),
                RustSourceFile::new("x/src/a/c.rs", c),
            ],
        ))
    };
    let through_reexport = cycles_between("use super::c::C; pub fn help() {}", "fn f() { crate::a::assist(); }");
    assert_eq!(through_reexport, ["x/src/a/b.rs, x/src/a/c.rs"]);
    let through_impl = cycles_between("pub struct B;", "use super::B; impl Drop for B {}");
    assert_eq!(through_impl, ["x/src/a/b.rs, x/src/a/c.rs"]);
    let test_only = "pub struct B; #[cfg(test)] mod tests { use crate::a::c::C; }";
    assert_none(cycles_between(test_only, "use super::B; pub struct C(B);"));
}

#[test]
fn planted_cycle_through_a_mod_file_is_found() {
    let cycles_with = |queue: &str| {
        cycles(&crate_modules(
            "x/src",
            &[
                RustSourceFile::new("x/src/a/mod.rs", "pub use id::Id; pub struct A(crate::b::B);"),
                RustSourceFile::new("x/src/a/id.rs", "pub struct Id;"),
                RustSourceFile::new("x/src/b/mod.rs", "pub struct B(queue::Queue);"),
                RustSourceFile::new("x/src/b/queue.rs", queue),
            ],
        ))
    };
    let cycle = ["x/src/a/mod.rs, x/src/b/mod.rs, x/src/b/queue.rs"];
    assert_eq!(cycles_with("pub struct Queue(crate::a::A);"), cycle);
    assert_eq!(cycles_with("pub struct Queue(crate::a::Id);"), cycle);
    assert_none(cycles_with("use super::B; pub struct Queue(crate::a::id::Id);"));
}
