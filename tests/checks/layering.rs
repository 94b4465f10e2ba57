//! Layering: which top-level module may use which, and where io_uring and stream sockets may be used.

use crate::cycles::ModulePathResolver;
use crate::sources::{RustSourceFile, assert_none, read, root};
use crate::syntax::{LIBRARY, ModuleSummary, PACKAGES, crate_modules, production_modules};
use std::collections::BTreeSet;

/// The library's top-level modules. Each may use only those listed before it.
const LAYERS: &[&str] = &[
    "limits",
    "injected_bug",
    "config",
    "proto",
    "metrics",
    "flow",
    "io",
    "tls",
    "reactor",
    "wal",
    "pages",
    "bbolt",
    "auth",
    "state_table",
    "mvcc",
    "state",
    "http",
    "grpc",
    "net",
    "consensus",
    "peers",
    "log_core",
    "conversion",
    "api",
    "server",
];

/// Dependencies that the order of `LAYERS` would allow but the design forbids.
const FORBIDDEN: &[(&str, &[&str])] = &[
    ("wal", &["pages", "bbolt", "reactor", "proto"]),
    ("pages", &["wal", "bbolt", "reactor", "proto"]),
    ("bbolt", &["wal", "pages", "reactor"]),
    ("mvcc", &["reactor"]),
    ("state", &["reactor"]),
    (
        "http",
        &["reactor", "proto", "config", "wal", "pages", "bbolt", "mvcc", "state"],
    ),
    (
        "grpc",
        &["reactor", "proto", "config", "wal", "pages", "bbolt", "mvcc", "state"],
    ),
    (
        "consensus",
        &["reactor", "http", "grpc", "net", "pages", "mvcc", "state"],
    ),
    ("peers", &["reactor", "http", "grpc", "net"]),
    ("log_core", &["reactor", "http", "grpc", "net"]),
    ("net", &["pages", "wal", "mvcc", "state"]),
];

/// Directories and files that are exempt from part of their layer's `FORBIDDEN` list.
const EXEMPT: &[(&str, &[&str])] = &[
    ("src/peers/transport/driver/", &["reactor", "http"]),
    ("src/peers/bridge.rs", &["reactor"]),
    ("src/peers/bridge/", &["reactor"]),
    ("src/peers/native/fetch.rs", &["reactor"]),
    ("src/peers/native/source.rs", &["reactor"]),
    ("src/peers/snapshots.rs", &["reactor"]),
];

/// The only files that may create stream sockets: for the event loops, for blocking clients, and for listeners.
const SOCKET_FILES: &[&str] = &[
    "src/reactor/serve/stream.rs",
    "src/server/blocking/connection.rs",
    "src/reactor/socket.rs",
];

/// The layers of the other packages: a directory of sources, a module in it, and all submodules of that module. Each
/// may use only those listed before it.
const PACKAGE_LAYERS: &[(&str, &[&str], &str)] = &[
    (
        "backup/src",
        &[],
        "limits safeguard secret time error selection target format catalog watch history revert restore verify run \
         standby",
    ),
    (
        "client/src",
        &[],
        "limits backoff task proto error kv transport stream call list watch lease concurrency auth cluster \
         maintenance client",
    ),
    (
        "ringctl/src",
        &[],
        "stderr columns table progress program kubernetes offline online dispatch main",
    ),
    (
        "ringctl/src",
        &["online"],
        "go json log failure terminal exec roles print cli connect invocation commands own_flags parse",
    ),
];

fn position(layer: &str) -> Option<usize> {
    LAYERS.iter().position(|name| *name == layer)
}

fn may_use(file: &str, layer: &str, used: &str) -> bool {
    let is_forbidden = FORBIDDEN.iter().any(|(from, to)| *from == layer && to.contains(&used));
    let is_exempt = EXEMPT
        .iter()
        .any(|(path, to)| file.starts_with(path) && to.contains(&used));
    position(used) <= position(layer) && (!is_forbidden || is_exempt)
}

/// Describes the rule that `module` breaks by referring to `path`, if any.
fn violation(module: &ModuleSummary, path: &[String]) -> Option<String> {
    let layer = module.path.first().filter(|layer| position(layer).is_some())?;
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let is_socket = path.contains(&"TcpStream") || path.contains(&"UnixStream") || path.ends_with(&["Type", "STREAM"]);
    match path[..] {
        ["crate", "*"] => Some("a glob import of the crate root hides dependencies".to_string()),
        ["crate", used, ..] if !may_use(&module.file, layer, used) => Some(format!("`{layer}` must not use `{used}`")),
        ["io_uring", ..] if layer != "reactor" => Some("only `reactor` may use io_uring".to_string()),
        _ if is_socket && !SOCKET_FILES.contains(&module.file.as_str()) => {
            Some("only the files in SOCKET_FILES may use stream sockets".to_string())
        }
        _ => None,
    }
}

fn violations(modules: &[ModuleSummary]) -> Vec<String> {
    let mut violations = Vec::new();
    for module in modules {
        for (line, path) in &module.references {
            violations.extend(violation(module, path).map(|rule| format!("{}:{line}: {rule}", module.file)));
        }
    }
    violations
}

fn violations_in(sources: &[RustSourceFile]) -> Vec<String> {
    violations(&production_modules(sources))
}

/// The breaches of the order `layers` among the submodules of `parent`. A re-exported name, such as `crate::Error`,
/// counts for the module that defines it.
fn package_violations(modules: &[ModuleSummary], parent: &[&str], layers: &str) -> Vec<String> {
    let layers: Vec<&str> = layers.split(' ').collect();
    let layer_of = |module: &ModuleSummary| {
        let (ancestors, rest) = module.path.split_at_checked(parent.len())?;
        let name = rest.first().filter(|_| ancestors == parent)?;
        layers.iter().position(|layer| layer == name)
    };
    let resolver = ModulePathResolver::new(modules);
    let mut violations = Vec::new();
    for module in modules {
        let Some(layer) = layer_of(module) else { continue };
        for (line, path) in &module.references {
            let rule = match resolver.resolve(module, path).and_then(|used| layer_of(&modules[used])) {
                _ if *path == ["crate", "*"] => "a glob import of the crate root hides dependencies".to_string(),
                Some(used) if used > layer => format!("`{}` must not use `{}`", layers[layer], layers[used]),
                _ => continue,
            };
            violations.push(format!("{}:{line}: {rule}", module.file));
        }
    }
    violations
}

#[test]
fn modules_use_only_lower_layers() {
    assert_none(violations(&LIBRARY));
}

#[test]
fn modules_of_the_other_packages_use_only_lower_layers() {
    let packages = PACKAGE_LAYERS.iter();
    assert_none(
        packages.flat_map(|(directory, parent, layers)| package_violations(&PACKAGES[directory], parent, layers)),
    );
}

#[test]
fn every_module_of_the_other_packages_is_a_layer() {
    for (directory, parent, layers) in PACKAGE_LAYERS {
        let paths = PACKAGES[directory].iter().filter_map(|module| module.path.split_last());
        let children = paths.filter(|(_, ancestors)| ancestors == parent);
        let names: BTreeSet<&str> = children.map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, layers.split(' ').collect(), "{directory}");
    }
}

#[test]
fn planted_violations_in_another_package_are_found() {
    let violations = |parent: &[&str], text: &str| {
        let sources = [
            RustSourceFile::new("x/src/lib.rs", "mod a; mod b; pub use b::B;"),
            RustSourceFile::new("x/src/a/mod.rs", "mod c; mod d;"),
            RustSourceFile::new("x/src/a/c.rs", text),
            RustSourceFile::new("x/src/a/d.rs", "use super::c;"),
            RustSourceFile::new("x/src/b.rs", "use crate::a; pub struct B;"),
        ];
        let layers = if parent.is_empty() { "a b" } else { "c d" };
        package_violations(&crate_modules("x/src", &sources), parent, layers)
    };
    assert_eq!(
        violations(&[], "use crate::B;"),
        ["x/src/a/c.rs:1: `a` must not use `b`"]
    );
    assert_eq!(
        violations(&["a"], "use super::d;"),
        ["x/src/a/c.rs:1: `c` must not use `d`"]
    );
    assert_eq!(violations(&[], "use crate::*;").len(), 1);
    assert_none(violations(&[], "use super::d;"));
}

#[test]
fn every_top_level_module_is_a_layer() {
    let library = production_modules(&[RustSourceFile::new("src/lib.rs", &read("src/lib.rs"))]);
    let declared: BTreeSet<&str> = library[0].defined.iter().map(String::as_str).collect();
    assert_eq!(declared, LAYERS.iter().copied().collect());
}

/// A layering rule that names a module that was since renamed would silently stop applying.
#[test]
fn rules_name_existing_layers_and_files() {
    let layers = FORBIDDEN.iter().flat_map(|(from, to)| to.iter().chain([from]));
    let layers = layers.filter(|layer| position(layer).is_none());
    let files = EXEMPT.iter().map(|(path, _)| path).chain(SOCKET_FILES);
    let files = files.filter(|path| !root().join(path).exists());
    assert_none(layers.chain(files).map(|name| format!("{name} does not exist")));
}

#[test]
fn planted_violations_are_found() {
    for (file, text) in [
        ("src/wal/x.rs", "use crate::pages::Root;"),
        ("src/wal/x.rs", "use super::super::pages;"),
        ("src/wal/x.rs", "use crate::*;"),
        ("src/http/x.rs", "fn f() { let x = crate::state::X; }"),
        ("src/http/x.rs", "fn f(x: Vec<crate::state::X>) {}"),
        ("src/http/x.rs", "fn f() { assert!(crate::state::f()); }"),
        ("src/http/x.rs", "macro_rules! m { () => { $crate::state::f() }; }"),
        (
            "src/mvcc/x.rs",
            "use crate::{\n    limits::{A, B},\n    consensus::node,\n};",
        ),
        ("src/net/x.rs", "use io_uring::IoUring;"),
        ("src/server/x.rs", "use std::net::TcpStream;"),
        ("src/peers/x.rs", "use crate::reactor::serve;"),
        ("src/peers/transport/driver/x.rs", "use crate::net::Net;"),
    ] {
        assert_eq!(
            violations_in(&[RustSourceFile::new(file, text)]).len(),
            1,
            "{file}: {text}"
        );
    }
}

#[test]
fn violation_after_a_test_only_item_is_found() {
    for before in [
        "#[cfg(test)]\nmod tests;",
        "#[cfg(test)]\nuse crate::server::{A, B};",
        "impl A { #[cfg(test)]\nfn f() { crate::server::f() } }",
    ] {
        let source = RustSourceFile::new("src/wal/x.rs", &format!("{before}\nfn g() {{ crate::api::g() }}"));
        assert_eq!(violations_in(&[source]), ["src/wal/x.rs:3: `wal` must not use `api`"]);
    }
}

#[test]
fn violation_after_a_precise_capturing_bound_is_found() {
    let text = "fn f() -> impl Sized + use<> {\n    crate::api::f()\n}\nuse crate::net::Net;";
    let expected = [
        "src/wal/x.rs:2: `wal` must not use `api`",
        "src/wal/x.rs:4: `wal` must not use `net`",
    ];
    assert_eq!(violations_in(&[RustSourceFile::new("src/wal/x.rs", text)]), expected);
}

#[test]
fn lower_layers_exemptions_and_test_code_are_accepted() {
    assert_none(violations_in(&[
        RustSourceFile::new("src/mvcc/x.rs", "use crate::{limits, io::disk};\n// crate::api"),
        RustSourceFile::new("src/peers/transport/driver/x.rs", "use crate::reactor::serve;"),
        RustSourceFile::new("src/wal/mod.rs", "#[cfg(test)]\nmod fixtures;"),
        RustSourceFile::new("src/wal/fixtures/x.rs", "use crate::server::run;"),
    ]));
}
