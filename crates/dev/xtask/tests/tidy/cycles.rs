//! Limits the size of import cycles between the files of a crate.
//!
//! A file imports another if it names one of its items by a path. Re-exports are followed to the file that defines
//! the item. `mod` declarations, re-exports, comments and `#[cfg(test)]` items are not imports, and method calls are
//! not seen. A cycle is a strongly connected component of that graph.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The most files that one cycle may contain.
const CYCLE_FILES_MAX: usize = 12;

/// A path from the crate root, such as `["registry", "storage"]`.
type ModulePath = Vec<String>;

/// The paths in one file, relative to the crate root.
#[derive(Default)]
struct Module {
    /// The paths that the file uses.
    imports: Vec<ModulePath>,
    /// The names that `use` declarations bind, and their targets.
    bindings: BTreeMap<String, ModulePath>,
}

/// Splits Rust source into words and punctuation, without comments and string or character literals.
fn tokenize(source: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut tokens = Vec::new();
    let mut rest = source;
    while let Some(first) = rest.chars().next() {
        let through =
            |end: &str, from: usize| rest[from..].find(end).map_or(rest.len(), |at| from + at + end.len());
        let length = if rest.starts_with("//") {
            through("\n", 2)
        } else if rest.starts_with("/*") {
            through("*/", 2)
        } else if first == '"' {
            let mut escaped = false;
            let end = rest[1..].find(|c| {
                let closes = c == '"' && !escaped;
                escaped = c == '\\' && !escaped;
                closes
            });
            end.map_or(rest.len(), |at| at + 2)
        } else if rest.starts_with("'\\") {
            through("'", 3)
        } else if first == '\'' && rest.chars().nth(2) == Some('\'') {
            through("'", 1)
        } else if is_word(first) {
            let (word, after) = rest.split_at(rest.find(|c| !is_word(c)).unwrap_or(rest.len()));
            let hashes = after.len() - after.trim_start_matches('#').len();
            if matches!(word, "r" | "br" | "cr") && after[hashes..].starts_with('"') {
                through(&format!("\"{}", &after[..hashes]), word.len() + hashes + 1)
            } else {
                tokens.push(word);
                word.len()
            }
        } else {
            let length = if rest.starts_with("::") { 2 } else { first.len_utf8() };
            if !first.is_whitespace() {
                tokens.push(&rest[..length]);
            }
            length
        };
        rest = &rest[length..];
    }
    tokens
}

/// Removes the items, fields and statements that are marked `#[cfg(test)]`.
fn without_tests<'a>(mut tokens: &[&'a str]) -> Vec<&'a str> {
    const ATTRIBUTE: &[&str] = &["#", "[", "cfg", "(", "test", ")", "]"];
    let mut kept = Vec::new();
    while let Some((first, rest)) = tokens.split_first() {
        if !tokens.starts_with(ATTRIBUTE) {
            kept.push(*first);
            tokens = rest;
            continue;
        }
        let mut depth = 0;
        let end = tokens.iter().position(|&token| {
            depth += i32::from(matches!(token, "{" | "(" | "["));
            depth -= i32::from(matches!(token, "}" | ")" | "]"));
            depth <= 0 && matches!(token, ";" | "}")
        });
        tokens = end.map_or(&[], |at| &tokens[at + 1..]);
    }
    kept
}

/// Consumes a path or a `use` tree, and adds each of its paths to `out` with the name that it binds.
fn parse_tree(tokens: &mut &[&str], mut path: ModulePath, out: &mut Vec<(String, ModulePath)>) {
    while let Some((&token, rest)) = tokens.split_first() {
        *tokens = rest;
        match token {
            "{" => {
                while tokens.first().is_some_and(|&next| next != "}") {
                    parse_tree(tokens, path.clone(), out);
                    *tokens = tokens.strip_prefix(&[","]).unwrap_or(tokens);
                }
                *tokens = tokens.get(1..).unwrap_or_default();
                return;
            }
            "crate" => path.clear(),
            "super" => path.truncate(path.len().saturating_sub(1)),
            "self" => {}
            _ => path.push(token.to_owned()),
        }
        match *tokens {
            ["::", rest @ ..] => *tokens = rest,
            ["as", name, rest @ ..] => {
                *tokens = rest;
                return out.push(((*name).to_owned(), path));
            }
            _ => return out.push((path.last().cloned().unwrap_or_default(), path)),
        }
    }
}

/// Collects the paths in the file of module `own`.
fn parse_module(own: &[String], source: &str) -> Module {
    let all = without_tests(&tokenize(source));
    let mut module = Module::default();
    let mut used = BTreeSet::new();
    let mut tokens = all.as_slice();
    while let Some((&first, rest)) = tokens.split_first() {
        let before = &all[..all.len() - tokens.len()];
        let starts_path = first.starts_with(char::is_alphabetic) && rest.first() == Some(&"::");
        if !starts_path || before.ends_with(&["::"]) || before.ends_with(&["pub", "(", "in"]) {
            used.insert(first);
            tokens = rest;
            continue;
        }
        // A path into another crate is taken as relative to this module, and so resolves to this module.
        let mut paths = Vec::new();
        parse_tree(&mut tokens, own.to_vec(), &mut paths);
        if before.ends_with(&["use"]) {
            let globs = paths.iter().filter(|(name, _)| name == "*");
            module.imports.extend(globs.map(|(_, path)| path.clone()));
            module.bindings.extend(paths);
        } else {
            module.imports.extend(paths.into_iter().map(|(_, path)| path));
        }
    }
    // A name that is bound but never used is only re-exported.
    let bound = module.bindings.iter().filter(|(name, _)| used.contains(name.as_str()));
    module.imports.extend(bound.map(|(_, path)| path.clone()));
    module
}

/// Returns the module that defines the item at `path`, following re-exports within the crate.
fn resolve<'a>(modules: &'a BTreeMap<ModulePath, Module>, path: &[String]) -> Option<&'a ModulePath> {
    let (mut path, mut binder) = (path.to_vec(), None);
    // Bindings can form a loop: `use anyhow::anyhow` binds a name to a path that starts with the same name.
    for _ in 0..modules.len() {
        let (name, module) = (0..=path.len()).rev().find_map(|n| modules.get_key_value(&path[..n]))?;
        match path.get(name.len()).and_then(|item| module.bindings.get(item)) {
            Some(target) => (path, binder) = ([target, &path[name.len() + 1..]].concat(), Some(name)),
            // A binding that leads back to its own module re-exports an item of another crate.
            None => return Some(name).filter(|name| Some(*name) != binder),
        }
    }
    None
}

/// Returns the modules of the largest cycle, sorted. A module that is in no cycle counts as a cycle of one.
fn largest_cycle(modules: &BTreeMap<ModulePath, Module>) -> Vec<String> {
    let edges: BTreeMap<&ModulePath, BTreeSet<&ModulePath>> = modules
        .iter()
        .map(|(name, m)| (name, m.imports.iter().filter_map(|p| resolve(modules, p)).collect()))
        .collect();
    let mut reachable = BTreeMap::new();
    for start in modules.keys() {
        let mut seen = BTreeSet::from([start]);
        let mut pending = vec![start];
        while let Some(next) = pending.pop() {
            pending.extend(edges[next].iter().filter(|&&to| seen.insert(to)));
        }
        reachable.insert(start, seen);
    }
    let cycles = reachable.iter().map(|(from, seen)| {
        let members = seen.iter().filter(|&to| reachable[to].contains(from));
        members.map(|path| format!("crate::{}", path.join("::"))).collect::<Vec<_>>()
    });
    cycles.max_by_key(Vec::len).unwrap_or_default()
}

/// Reads the module `path` from `file` and, recursively, the modules that it declares outside tests.
fn read_modules(file: &Path, path: ModulePath, modules: &mut BTreeMap<ModulePath, Module>) {
    let source = std::fs::read_to_string(file).expect("a readable source file");
    let owns_directory = path.is_empty() || file.ends_with("mod.rs");
    let directory = if owns_directory { file.with_file_name("") } else { file.with_extension("") };
    for declaration in without_tests(&tokenize(&source)).windows(3) {
        let &["mod", name, ";"] = declaration else { continue };
        let candidates = [format!("{name}.rs"), format!("{name}/mod.rs")].map(|f| directory.join(f));
        if let Some(child) = candidates.iter().find(|file| file.exists()) {
            read_modules(child, [path.as_slice(), &[name.to_owned()]].concat(), modules);
        }
    }
    let module = parse_module(&path, &source);
    modules.insert(path, module);
}

#[test]
fn import_cycles_are_small() {
    let crates = super::root().join("crates");
    let mut roots = Vec::new();
    super::files(&crates, "rs", &mut roots);
    roots.retain(|file| file.ends_with("src/lib.rs") || file.ends_with("src/main.rs"));
    assert!(!roots.is_empty());
    let mut faults = Vec::new();
    for file in roots {
        let mut modules = BTreeMap::new();
        read_modules(&file, Vec::new(), &mut modules);
        let cycle = largest_cycle(&modules);
        if cycle.len() > CYCLE_FILES_MAX {
            let (file, size, members) = (file.display(), cycle.len(), cycle.join(", "));
            faults
                .push(format!("{file}: import cycle of {size} files, at most {CYCLE_FILES_MAX}: {members}"));
        }
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn cycles_follow_re_exports_and_ignore_comments_strings_and_tests() {
    let cycle_with = |leaf: &str| {
        let sources = [
            ("", "mod a; mod b; pub use a::A;"),
            ("a", "use crate::b::{self, Leaf as L}; pub struct A(L);"),
            ("b", "mod leaf; pub use leaf::Leaf;"),
            ("b/leaf", leaf),
        ];
        let modules = sources.map(|(name, source)| {
            let path: ModulePath = name.split_terminator('/').map(str::to_owned).collect();
            let module = parse_module(&path, source);
            (path, module)
        });
        largest_cycle(&modules.into())
    };
    for leaf in ["use crate::A; fn f(_: A) {}", "fn f(_: char) { f('\"'); super::super::a::g() }"] {
        assert_eq!(cycle_with(leaf), ["crate::a", "crate::b::leaf"], "{leaf}");
    }
    for leaf in [
        "// crate::A",
        r##"const S: [&str; 2] = ["\" crate::A", r#"" crate::A"#];"##,
        "#[cfg(test)] mod tests { fn f() {} fn g(_: crate::A) {} }",
    ] {
        assert_eq!(cycle_with(leaf).len(), 1, "{leaf}");
    }
}
