//! Reads which modules of a crate import which. Test code, glob imports and paths inside macros are
//! ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use syn::visit::{self, Visit};
use syn::{Attribute, Expr, ExprLit, ItemFn, ItemImpl, ItemMod, ItemUse, Lit, UseTree, Visibility};

/// The segments of a Rust path. The crate root is the empty path.
pub(super) type Segments = Vec<String>;

/// The names that one file declares and uses.
#[derive(Default)]
pub(super) struct Module {
    pub(super) file: PathBuf,
    /// The child modules that have a file, each with its `#[path]` attribute.
    children: BTreeMap<String, Option<String>>,
    /// The path behind each name that a `use` brings into scope.
    imports: BTreeMap<String, Segments>,
    /// Every path that the file depends on. A re-export alone is no dependency.
    pub(super) mentions: BTreeSet<Segments>,
}

impl Module {
    fn import(&mut self, mut path: Segments, tree: &UseTree, is_private: bool) {
        let (item, name) = match tree {
            UseTree::Path(it) => {
                path.push(it.ident.to_string());
                return self.import(path, &it.tree, is_private);
            }
            UseTree::Group(group) => {
                return group.items.iter().for_each(|it| self.import(path.clone(), it, is_private));
            }
            UseTree::Glob(_) => return,
            UseTree::Name(it) => (&it.ident, None),
            UseTree::Rename(it) => (&it.ident, Some(it.rename.to_string())),
        };
        if item != "self" {
            path.push(item.to_string());
        }
        let name = name.unwrap_or_else(|| path[path.len() - 1].clone());
        if is_private {
            self.mentions.insert(path.clone());
        }
        // `use foo::foo` must not hide `foo` from its own path.
        if name != path[0] {
            self.imports.insert(name, path);
        }
    }
}

fn is_test(attributes: &[Attribute]) -> bool {
    let mut conditions = attributes.iter().filter(|it| it.path().is_ident("cfg"));
    conditions.any(|it| it.parse_args::<syn::Ident>().is_ok_and(|name| name == "test"))
}

fn path_attribute(attributes: &[Attribute]) -> Option<String> {
    let attribute = attributes.iter().find(|it| it.path().is_ident("path"))?;
    match &attribute.meta.require_name_value().ok()?.value {
        Expr::Lit(ExprLit { lit: Lit::Str(path), .. }) => Some(path.value()),
        _ => None,
    }
}

impl Visit<'_> for Module {
    fn visit_item_mod(&mut self, item: &ItemMod) {
        if item.content.is_none() && !is_test(&item.attrs) {
            self.children.insert(item.ident.to_string(), path_attribute(&item.attrs));
        }
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        if !is_test(&item.attrs) {
            self.import(Vec::new(), &item.tree, matches!(item.vis, Visibility::Inherited));
        }
    }

    fn visit_item_fn(&mut self, item: &ItemFn) {
        if !is_test(&item.attrs) {
            visit::visit_item_fn(self, item);
        }
    }

    fn visit_item_impl(&mut self, item: &ItemImpl) {
        if !is_test(&item.attrs) {
            visit::visit_item_impl(self, item);
        }
    }

    // `pub(in path)` imports nothing.
    fn visit_visibility(&mut self, _: &Visibility) {}

    fn visit_path(&mut self, path: &syn::Path) {
        self.mentions.insert(path.segments.iter().map(|it| it.ident.to_string()).collect());
        visit::visit_path(self, path);
    }
}

/// The modules of a crate, by their paths.
#[derive(Default)]
pub(super) struct Crate(pub(super) BTreeMap<Segments, Module>);

impl Crate {
    pub(super) fn read(&mut self, path: Segments, file: PathBuf) {
        let text = fs::read_to_string(&file).unwrap_or_else(|error| panic!("{file:?}: {error}"));
        let syntax = syn::parse_file(&text).unwrap_or_else(|error| panic!("{file:?}: {error}"));
        let owns_directory = path.is_empty() || file.ends_with("mod.rs");
        let directory =
            if owns_directory { file.with_file_name("") } else { file.with_extension("") };
        let mut module = Module { file, ..Module::default() };
        module.visit_file(&syntax);
        for (child, attribute) in &module.children {
            let flat = directory.join(format!("{child}.rs"));
            let file = match attribute {
                Some(relative) => module.file.with_file_name(relative),
                None if flat.exists() => flat,
                None => directory.join(child).join("mod.rs"),
            };
            self.read([&path[..], std::slice::from_ref(child)].concat(), file);
        }
        self.0.insert(path, module);
    }

    /// Returns the modules that re-export the item at `path` as seen from `from`, and then the one
    /// that defines it. Returns none for local items and those of other crates.
    pub(super) fn resolve(&self, from: &[String], path: &[String]) -> Vec<Segments> {
        let mut at = from.to_vec();
        for (position, segment) in path.iter().enumerate() {
            let module = &self.0[&at];
            let (is_last, imported) = (position + 1 == path.len(), module.imports.get(segment));
            match (segment.as_str(), imported) {
                ("crate", _) => at.clear(),
                ("super", _) => drop(at.pop()),
                ("self", _) => {}
                // A lone name is a value or a type, even if a child module has the same name.
                _ if module.children.contains_key(segment) && !(is_last && position == 0) => {
                    at.push(segment.clone());
                }
                (_, Some(imported)) => {
                    let mut modules =
                        self.resolve(&at, &[imported, &path[position + 1..]].concat());
                    if !modules.is_empty() {
                        modules.insert(0, at);
                    }
                    return modules;
                }
                (_, None) => break,
            }
        }
        Vec::from_iter((at != from).then_some(at))
    }
}
