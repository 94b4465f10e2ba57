//! Parses source files with `syn` and summarizes what they define and refer to.

use crate::sources::{RustSourceFile, list, root, rust_files};
use proc_macro2::{Delimiter, Ident, Span, TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, ImplItem, Item, Token, UseTree};

/// The segments of a path such as `crate::net::Net`, without generic arguments.
pub type Path = Vec<String>;

/// A summary of one file's non-test code. A leading `self` or `super` in a path is resolved to `crate::...`.
#[derive(Debug, Default)]
pub struct ModuleSummary {
    pub file: String,
    /// The module path: `src/a/b.rs` and `src/a/b/mod.rs` are both `a::b`.
    pub path: Path,
    /// Names of the items that the file defines.
    pub defined: BTreeSet<String>,
    /// Free functions and inherent methods. Trait methods are omitted because they are called through the trait.
    pub functions: BTreeSet<String>,
    /// `use` declarations, as the name bound (`*` for a glob) and the path imported.
    pub imports: Vec<(String, Path)>,
    /// Every path of two or more segments, including imports, with its line number.
    pub references: Vec<(usize, Path)>,
    /// Every path segment, method name and field name used outside `use` declarations.
    pub used_names: BTreeSet<String>,
    /// Types that have an `impl` block in the file.
    pub implemented: BTreeSet<String>,
    /// Modules that the file declares with `#[cfg(test)]`.
    test_modules: Vec<Path>,
}

/// The source directories of the server's crates. The root package comes last.
pub static SERVER: LazyLock<Vec<String>> = LazyLock::new(|| crates_in("src", &["proto/src", "src"]));

/// The source directories of ringctl's crates. The program's own package comes last.
pub static RINGCTL: LazyLock<Vec<String>> = LazyLock::new(|| crates_in("ringctl", &["ringctl/src"]));

/// The folders of `directory` that are crates, followed by `others`.
fn crates_in(directory: &str, others: &[&str]) -> Vec<String> {
    let mut crates = list(directory);
    crates.retain(|path| root().join(path).join("Cargo.toml").exists());
    crates.extend(others.iter().map(ToString::to_string));
    crates
}

/// The non-test code of the packages that users get, by the directory of their sources. Parsed once for all checks.
pub static PACKAGES: LazyLock<BTreeMap<&str, Vec<ModuleSummary>>> = LazyLock::new(|| {
    let server = SERVER.iter().map(String::as_str);
    let summarize = |directory: &'static str| {
        let mut sources = rust_files(&[directory]);
        let inner = server
            .clone()
            .filter(|other| other.starts_with(&format!("{directory}/")));
        inner.for_each(|other| sources.retain(|source| !source.path.starts_with(&format!("{other}/"))));
        (directory, crate_modules(directory, &sources))
    };
    let tools = RINGCTL.iter().map(String::as_str).chain(["backup/src", "client/src"]);
    server.clone().chain(tools).map(summarize).collect()
});

/// The non-test code of the server.
pub fn server_modules() -> impl Iterator<Item = &'static ModuleSummary> {
    SERVER.iter().flat_map(|directory| &PACKAGES[directory.as_str()])
}

/// Summarizes the crate whose root module is in `directory`, omitting files that are only compiled for tests.
pub fn crate_modules(directory: &str, sources: &[RustSourceFile]) -> Vec<ModuleSummary> {
    let mut files = Vec::from_iter(sources.iter().map(|source| (module_path(directory, source), source)));
    // Parents first, so that a test module is known as one before its file would be parsed.
    files.sort_by(|a, b| a.0.cmp(&b.0));
    let (mut modules, mut test_modules) = (Vec::new(), Vec::<Path>::new());
    for (path, source) in files {
        if !test_modules.iter().any(|test| path.starts_with(test)) {
            let mut module = summarize(path, source);
            test_modules.append(&mut module.test_modules);
            modules.push(module);
        }
    }
    modules
}

fn parse(source: &RustSourceFile) -> syn::File {
    syn::parse_file(&source.text)
        .unwrap_or_else(|error| panic!("{}:{}: {error}", source.path, error.span().start().line))
}

fn module_path(directory: &str, source: &RustSourceFile) -> Path {
    let file = source
        .path
        .strip_prefix(&format!("{directory}/"))
        .unwrap_or(&source.path);
    let mut path: Path = file.trim_end_matches(".rs").split('/').map(str::to_string).collect();
    path.pop_if(|last| last == "mod" || last == "lib");
    path
}

fn summarize(path: Path, source: &RustSourceFile) -> ModuleSummary {
    let mut summarizer = ModuleVisitor {
        scope: path.clone(),
        module: ModuleSummary {
            file: source.path.clone(),
            path,
            ..ModuleSummary::default()
        },
    };
    summarizer.visit_file(&parse(source));
    summarizer.module
}

fn is_test_only(attributes: &[Attribute]) -> bool {
    let mut conditions = attributes.iter().filter(|attribute| attribute.path().is_ident("cfg"));
    conditions.any(|condition| condition.parse_args::<Ident>().is_ok_and(|name| name == "test"))
}

/// An item's attributes and, if it has one, its name.
fn item_header(item: &Item) -> (&[Attribute], Option<&Ident>) {
    match item {
        Item::Const(item) => (&item.attrs, Some(&item.ident)),
        Item::Enum(item) => (&item.attrs, Some(&item.ident)),
        Item::Fn(item) => (&item.attrs, Some(&item.sig.ident)),
        Item::Impl(item) => (&item.attrs, None),
        Item::Macro(item) => (&item.attrs, item.ident.as_ref()),
        Item::Mod(item) => (&item.attrs, Some(&item.ident)),
        Item::Static(item) => (&item.attrs, Some(&item.ident)),
        Item::Struct(item) => (&item.attrs, Some(&item.ident)),
        Item::Trait(item) => (&item.attrs, Some(&item.ident)),
        Item::Type(item) => (&item.attrs, Some(&item.ident)),
        Item::Union(item) => (&item.attrs, Some(&item.ident)),
        Item::Use(item) => (&item.attrs, None),
        _ => (&[], None),
    }
}

struct ModuleVisitor {
    module: ModuleSummary,
    /// The module being visited: the file's own, or an inline module inside it.
    scope: Path,
}

impl ModuleVisitor {
    fn resolve(&self, path: Path) -> Path {
        let is_relative = |segment: &&String| *segment == "self" || *segment == "super";
        let prefix = path.iter().take_while(is_relative).count();
        if prefix == 0 {
            return path;
        }
        let levels_up = path[..prefix].iter().filter(|segment| *segment == "super").count();
        let base = &self.scope[..self.scope.len().saturating_sub(levels_up)];
        [&["crate".to_string()], base, &path[prefix..]].concat()
    }

    fn add_path(&mut self, span: Span, path: Path) {
        self.module.used_names.extend(path.iter().cloned());
        if path.len() > 1 {
            self.module.references.push((span.start().line, self.resolve(path)));
        }
    }

    fn add_imports(&mut self, mut path: Path, tree: &UseTree) {
        let (last, alias, span) = match tree {
            UseTree::Path(tree) => {
                path.push(tree.ident.to_string());
                return self.add_imports(path, &tree.tree);
            }
            UseTree::Group(group) => return group.items.iter().for_each(|tree| self.add_imports(path.clone(), tree)),
            UseTree::Name(name) => (name.ident.to_string(), None, name.ident.span()),
            UseTree::Rename(name) => (name.ident.to_string(), Some(name.rename.to_string()), name.ident.span()),
            UseTree::Glob(glob) => ("*".to_string(), None, glob.star_token.span),
        };
        if alias.is_some() {
            // Later uses are spelled with the alias.
            self.module.used_names.insert(last.clone());
        }
        if last != "self" {
            path.push(last);
        }
        let path = self.resolve(path);
        let name = alias.or_else(|| path.last().cloned()).unwrap_or_default();
        self.module.references.push((span.start().line, path.clone()));
        self.module.imports.push((name, path));
    }

    /// Collects paths from tokens that `syn` cannot parse: macro bodies with their own grammar, and attributes.
    fn add_paths_in_tokens(&mut self, tokens: TokenStream) {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        let mut rest = &tokens[..];
        while let [first, tail @ ..] = rest {
            rest = tail;
            match first {
                TokenTree::Group(group) => self.add_paths_in_tokens(group.stream()),
                TokenTree::Ident(first) => {
                    let mut path = vec![first.to_string()];
                    while let [
                        TokenTree::Punct(a),
                        TokenTree::Punct(b),
                        TokenTree::Ident(next),
                        tail @ ..,
                    ] = rest
                        && (a.as_char(), b.as_char()) == (':', ':')
                    {
                        path.push(next.to_string());
                        rest = tail;
                    }
                    self.add_path(first.span(), path);
                }
                TokenTree::Punct(_) | TokenTree::Literal(_) => {}
            }
        }
    }
}

impl Visit<'_> for ModuleVisitor {
    fn visit_item(&mut self, item: &Item) {
        let (attributes, name) = item_header(item);
        if is_test_only(attributes) {
            if let Item::Mod(module) = item {
                let path = [&self.scope[..], &[module.ident.to_string()]].concat();
                self.module.test_modules.push(path);
            }
            return;
        }
        self.module.defined.extend(name.map(Ident::to_string));
        if let Item::Fn(function) = item {
            self.module.functions.insert(function.sig.ident.to_string());
        }
        visit::visit_item(self, item);
    }

    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        self.scope.push(module.ident.to_string());
        visit::visit_item_mod(self, module);
        self.scope.pop();
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        self.add_imports(Path::new(), &item.tree);
    }

    fn visit_item_impl(&mut self, block: &syn::ItemImpl) {
        if let syn::Type::Path(target) = &*block.self_ty {
            let name = target.path.segments.last().map(|segment| segment.ident.to_string());
            self.module.implemented.extend(name);
        }
        for item in &block.items {
            if let ImplItem::Fn(method) = item
                && block.trait_.is_none()
                && !is_test_only(&method.attrs)
            {
                self.module.functions.insert(method.sig.ident.to_string());
            }
        }
        visit::visit_item_impl(self, block);
    }

    fn visit_impl_item_fn(&mut self, method: &syn::ImplItemFn) {
        if !is_test_only(&method.attrs) {
            visit::visit_impl_item_fn(self, method);
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        if let Some(first) = path.segments.first() {
            let segments = path.segments.iter().map(|segment| segment.ident.to_string());
            self.add_path(first.ident.span(), segments.collect());
        }
        visit::visit_path(self, path);
    }

    fn visit_expr_method_call(&mut self, call: &syn::ExprMethodCall) {
        self.module.used_names.insert(call.method.to_string());
        visit::visit_expr_method_call(self, call);
    }

    fn visit_member(&mut self, member: &syn::Member) {
        if let syn::Member::Named(field) = member {
            self.module.used_names.insert(field.to_string());
        }
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        self.visit_path(&call.path);
        match call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated) {
            Ok(arguments) => arguments.iter().for_each(|argument| self.visit_expr(argument)),
            Err(_) => self.add_paths_in_tokens(call.tokens.clone()),
        }
    }

    fn visit_meta_list(&mut self, list: &syn::MetaList) {
        self.add_paths_in_tokens(list.tokens.clone());
    }
}

/// The canonical paths of a crate's root file and of all modules below it. It relies on rustfmt's layout.
pub fn module_files(root: &std::path::Path) -> Vec<std::path::PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![(root.to_path_buf(), root.with_file_name(""))];
    while let Some((file, directory)) = pending.pop() {
        let Ok(text) = std::fs::read_to_string(&file) else {
            continue;
        };
        for line in text.lines() {
            if let Some(path) = line.strip_prefix("#[path = \"") {
                let included = file.with_file_name(path.trim_end_matches("\"]"));
                pending.push((included.clone(), included.with_file_name("")));
            } else if let Some((visibility, name)) = line.strip_suffix(';').and_then(|line| line.split_once("mod "))
                && (visibility.is_empty() || visibility.starts_with("pub"))
            {
                let below = directory.join(name);
                pending.extend([below.with_extension("rs"), below.join("mod.rs")].map(|file| (file, below.clone())));
            }
        }
        found.push(file.canonicalize().expect("a file"));
    }
    found
}

/// The names of a file's `#[test]` functions.
pub fn test_names(source: &RustSourceFile) -> Vec<String> {
    // Works on tokens, because the tests inside `proptest!` are not valid Rust syntax.
    fn collect(tokens: TokenStream, names: &mut Vec<String>) {
        let mut tokens = tokens.into_iter();
        let mut is_test = false;
        while let Some(token) = tokens.next() {
            match token {
                TokenTree::Group(group) if group.delimiter() == Delimiter::Bracket => {
                    is_test |= group.stream().to_string() == "test";
                }
                TokenTree::Group(group) => collect(group.stream(), names),
                TokenTree::Ident(keyword) if is_test && keyword == "fn" => {
                    names.extend(tokens.next().map(|name| name.to_string()));
                    is_test = false;
                }
                _ => {}
            }
        }
    }
    if !source.text.contains("#[test]") {
        return Vec::new();
    }
    let mut names = Vec::new();
    let tokens = source.text.parse();
    collect(
        tokens.unwrap_or_else(|error| panic!("{}: {error}", source.path)),
        &mut names,
    );
    names
}

#[test]
fn test_names_include_property_tests() {
    let text = "#[cfg(test)] fn helper() {}\n#[test] #[ignore] fn a() {}\nproptest! { #[test] fn b(x in 0..9) {} }";
    assert_eq!(test_names(&RustSourceFile::new("src/a.rs", text)), ["a", "b"]);
}
