//! The rules on dependencies that cargo cannot enforce, because they apply within a crate.

use crate::cycles::ModulePathResolver;
use crate::sources::{RustSourceFile, assert_none};
use crate::syntax::{ModuleSummary, PACKAGES, crate_modules, server_modules};
use std::collections::BTreeSet;

/// The layers of the tools and the client: a directory of sources, and all modules in it. Each may use only those
/// listed before it.
const PACKAGE_LAYERS: &[(&str, &str)] = &[
    (
        "backup/src",
        "limits safeguard secret time error server_errors access selection target format catalog watch history \
         revert restore verify run standby",
    ),
    (
        "client/src",
        "limits texts backoff retry_log task proto error kv transport stream call list watch lease concurrency auth \
         cluster maintenance client",
    ),
    ("ringctl/src", "commands dispatch main"),
    (
        "ringctl/online",
        "program password go json log failure shell terminal exec roles load permissions print cli target tls_flags \
         http metrics tls_check readiness connect invocation",
    ),
];

/// The breaches of the order `layers` among the modules of a crate. A re-exported name, such as `crate::Error`,
/// counts for the module that defines it.
fn package_violations(modules: &[ModuleSummary], layers: &str) -> Vec<String> {
    let layers: Vec<&str> = layers.split(' ').collect();
    let layer_of = |module: &ModuleSummary| {
        let name = module.path.first()?;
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
fn only_one_file_creates_stream_sockets() {
    let is_socket = |path: &[String]| {
        let is_type = path.iter().any(|name| name == "TcpStream" || name == "UnixStream");
        is_type || path.ends_with(&["Type".into(), "STREAM".into()])
    };
    let users = server_modules().filter(|module| module.references.iter().any(|(_, path)| is_socket(path)));
    let files: BTreeSet<&str> = users.map(|module| module.file.as_str()).collect();
    assert_eq!(files, BTreeSet::from(["src/reactor/socket.rs"]));
}

/// These libraries take locks and block, so they stay off a request's path.
#[test]
fn only_discovery_and_the_span_exporter_use_tokio() {
    let needs_tokio = |name: &String| name == "tokio" || name == "ringd_client" || name.starts_with("opentelemetry");
    let is_user = |module: &&ModuleSummary| {
        let mut crates = module.references.iter().filter_map(|(_, path)| path.first());
        crates.any(needs_tokio)
    };
    let files: BTreeSet<&str> = server_modules()
        .filter(is_user)
        .map(|module| module.file.as_str())
        .collect();
    assert_eq!(
        files,
        BTreeSet::from(["src/server/discovery.rs", "src/server/spans.rs"])
    );
}

#[test]
fn only_dispatch_routing_and_wiring_name_the_api_core() {
    let allowed = [
        "src/api/lib.rs",
        "src/api/core/mod.rs",
        "src/api/core/call/dispatch.rs",
        "src/api/core/call/moves.rs",
        "src/api/core/handle.rs",
        "src/api/core/wiring.rs",
        "src/api/services/mod.rs",
    ];
    let users = server_modules().filter(|module| module.used_names.contains("ApiCore"));
    let files = users.map(|module| module.file.as_str());
    let handlers = files.filter(|file| file.starts_with("src/api/") && !allowed.contains(file));
    assert_none(handlers.map(|file| format!("{file} names ApiCore: take only the parts that it needs")));
}

#[test]
fn file_formats_do_not_use_each_other() {
    for order in ["wal pages bbolt", "bbolt pages wal"] {
        assert_none(package_violations(&PACKAGES["src/storage"], order));
    }
}

#[test]
fn modules_of_the_other_packages_use_only_lower_layers() {
    let packages = PACKAGE_LAYERS.iter();
    assert_none(packages.flat_map(|(directory, layers)| package_violations(&PACKAGES[directory], layers)));
}

#[test]
fn every_module_of_the_other_packages_is_a_layer() {
    for (directory, layers) in PACKAGE_LAYERS {
        let names = PACKAGES[directory].iter().filter_map(|module| module.path.first());
        let names: BTreeSet<&str> = names.map(String::as_str).collect();
        assert_eq!(names, layers.split(' ').collect(), "{directory}");
    }
}

#[test]
fn planted_violations_in_another_package_are_found() {
    let violations = |text: &str| {
        let sources = [
            RustSourceFile::new("x/src/lib.rs", "mod a; mod b; pub use b::B;"),
            RustSourceFile::new("x/src/a/mod.rs", "mod c; mod d;"),
            RustSourceFile::new("x/src/a/c.rs", text),
            RustSourceFile::new("x/src/a/d.rs", "use super::c;"),
            RustSourceFile::new("x/src/b.rs", "use crate::a; pub struct B;"),
        ];
        package_violations(&crate_modules("x/src", &sources), "a b")
    };
    assert_eq!(violations("use crate::B;"), ["x/src/a/c.rs:1: `a` must not use `b`"]);
    assert_eq!(violations("use crate::*;").len(), 1);
    assert_none(violations("use super::d;"));
}
