//! Finds the imports between the modules of a crate or of one of its folders, from the sources.

use std::collections::BTreeMap;

/// Returns the faults of a folder: modules without a place in `order`, paths into a later module, and calls on `self` of a
/// method that only later modules define. Test code is exempt.
///
/// `folder` is a path below `src`, or empty for the whole crate, whose calls are not checked.
/// `read` returns the text of a file, given its path below `src`.
pub fn faults(folder: &str, order: &[&str], read: &dyn Fn(&str) -> Option<String>) -> Vec<String> {
    let root: Vec<String> = folder.split_terminator('/').map(str::to_owned).collect();
    let mut found = Found { root: root.clone(), ..Found::default() };
    found.read_module(&root, read);
    let rank = |name: &str| order.iter().position(|known| *known == name);
    let unplaced = found.top.iter().filter(|name| rank(name).is_none());
    let mut faults: Vec<String> = unplaced.map(|name| format!("{name} has no place in the order")).collect();
    let absent = order.iter().filter(|name| !found.top.iter().any(|top| top == *name));
    faults.extend(absent.map(|name| format!("{name} is no module")));
    for (module, path) in &found.paths {
        let Some(own) = rank(&module[root.len()]) else { continue };
        let Some(inside) = path.strip_prefix(&root[..]) else { continue };
        let target = inside.first().and_then(|name| rank(name).or_else(|| rank(found.root_names.get(name)?)));
        // A name without a module is an item of lib.rs or mod.rs, which stands after everything.
        if target.is_none_or(|target| target > own) {
            faults.push(format!("{} imports {}", module.join("::"), path.join("::")));
        }
    }
    // An `impl` block in a later file needs no import, so it could hide a cycle.
    // Methods are matched by name, which is too ambiguous across a whole crate.
    let place = |module: &[String]| module.get(root.len()).and_then(|name| rank(name)).unwrap_or(order.len());
    for (module, method) in found.calls.iter().filter(|_| !root.is_empty()) {
        let homes = found.functions.get(method);
        if homes.is_some_and(|homes| homes.iter().all(|home| place(home) > place(module))) {
            faults.push(format!("{} calls {method}, a method of a later module", module.join("::")));
        }
    }
    faults
}

#[derive(Default)]
struct Found {
    /// The folder's own module; empty for a crate.
    root: Vec<String>,
    /// The modules directly below `root`.
    top: Vec<String>,
    /// The module in `top` behind each name that `root` imports, and behind each macro.
    root_names: BTreeMap<String, String>,
    /// Each module with a path that it names, both from the crate's root.
    paths: Vec<(Vec<String>, Vec<String>)>,
    /// Each module with a method that it calls on `self`.
    calls: Vec<(Vec<String>, String)>,
    /// The modules that define a function of each name.
    functions: BTreeMap<String, Vec<Vec<String>>>,
}

impl Found {
    fn read_module(&mut self, module: &[String], read: &dyn Fn(&str) -> Option<String>) {
        let stem = if module.is_empty() { "lib".to_owned() } else { module.join("/") };
        let text = read(&format!("{stem}.rs")).or_else(|| read(&format!("{stem}/mod.rs")));
        self.scan(module, &tokens(&text.unwrap_or_else(|| panic!("{stem} has no file"))), read);
    }

    fn scan<'a>(&mut self, module: &[String], mut rest: &'a [&'a str], read: &dyn Fn(&str) -> Option<String>) {
        let is_root = module == self.root;
        loop {
            rest = match rest {
                [] => return,
                ["#", "[", "cfg", "(", "test", ")", "]", item @ ..] => &item[item_length(item)..],
                ["pub", "(", "crate" | "super" | "in", after @ ..] => {
                    &after[after.iter().position(|token| *token == ")").unwrap_or(0)..]
                }
                ["mod", name, ";" | "{", ..] => {
                    let inner = [module, &[(*name).to_owned()]].concat();
                    let end = item_length(rest);
                    if is_root {
                        self.top.push((*name).to_owned());
                    }
                    match rest[2] {
                        ";" => self.read_module(&inner, read),
                        _ => self.scan(&inner, &rest[3..end], read),
                    }
                    &rest[end..]
                }
                ["macro_rules", "!", name, after @ ..] if !is_root => {
                    self.root_names.insert((*name).to_owned(), module[self.root.len()].clone());
                    after
                }
                ["fn", name, after @ ..] => {
                    self.functions.entry((*name).to_owned()).or_default().push(module.to_vec());
                    after
                }
                ["self", ".", method, "(", after @ ..] => {
                    self.calls.push((module.to_vec(), (*method).to_owned()));
                    after
                }
                ["use", tree @ ..] if is_root => expand(tree, module.to_vec(), &mut |path, name| {
                    if let Some([top, ..]) = path.strip_prefix(module) {
                        self.root_names.insert(name.to_owned(), top.clone());
                    }
                }),
                ["crate" | "super" | "self", "::", ..] if !is_root => expand(rest, module.to_vec(), &mut |path, _| {
                    self.paths.push((module.to_vec(), if path.is_empty() { vec!["crate".to_owned()] } else { path }));
                }),
                [_, after @ ..] => after,
            };
        }
    }
}

/// Calls `leaf` with each path of a tree such as `a::{b, c::d as e}` and the name that it binds. Returns the tokens after the tree.
fn expand<'a>(
    mut rest: &'a [&'a str],
    mut path: Vec<String>,
    leaf: &mut dyn FnMut(Vec<String>, &str),
) -> &'a [&'a str] {
    loop {
        match rest[0] {
            "{" => {
                rest = &rest[1..];
                while rest[0] != "}" {
                    rest = expand(rest, path.clone(), leaf);
                    rest = rest.strip_prefix(&[","]).unwrap_or(rest);
                }
                return &rest[1..];
            }
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" => {}
            name => path.push(name.to_owned()),
        }
        let (name, after) = match rest {
            [_, "::", next, ..] if *next != "<" => {
                rest = &rest[2..];
                continue;
            }
            [_, "as", name, ..] => (*name, &rest[3..]),
            _ => (rest[0], &rest[1..]),
        };
        leaf(path, name);
        return after;
    }
}

/// Returns the number of tokens in the item, field or statement at the start of `tokens`.
fn item_length(tokens: &[&str]) -> usize {
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate() {
        match (*token, depth) {
            ("}", 0) => return at,
            (";" | ",", 0) | ("}", 1) => return at + 1,
            ("(" | "[" | "{", _) => depth += 1,
            (")" | "]" | "}", _) => depth -= 1,
            _ => {}
        }
    }
    tokens.len()
}

/// Splits source text into words, `::` and single signs. Comments and literals of text are left out.
fn tokens(mut text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        let end_of = |end: &str, from: usize| text[from..].find(end).map_or(text.len(), |at| from + at + end.len());
        let raw = text.strip_prefix("br").or_else(|| text.strip_prefix('r'));
        let raw = raw.map(|after| (after, after.trim_start_matches('#'))).filter(|(_, body)| body.starts_with('"'));
        let (length, is_token) = if text.starts_with("//") {
            (end_of("\n", 2), false)
        } else if text.starts_with("/*") {
            (end_of("*/", 2), false)
        } else if let Some((after, body)) = raw {
            (end_of(&format!("\"{}", &after[..after.len() - body.len()]), text.len() - body.len() + 1), false)
        } else if first == '"' || text.starts_with("'\\") || first == '\'' && text.chars().nth(2) == Some('\'') {
            (quoted_length(text, first), false)
        } else if first.is_alphanumeric() || first == '_' {
            (text.find(|next: char| !next.is_alphanumeric() && next != '_').unwrap_or(text.len()), true)
        } else {
            (if text.starts_with("::") { 2 } else { first.len_utf8() }, !first.is_whitespace())
        };
        tokens.extend(is_token.then_some(&text[..length]));
        text = &text[length..];
    }
    tokens
}

fn quoted_length(text: &str, quote: char) -> usize {
    let mut chars = text.char_indices().skip(1);
    while let Some((at, next)) = chars.next() {
        if next == '\\' {
            chars.next();
        } else if next == quote {
            return at + 1;
        }
    }
    text.len()
}

/// Returns the faults of a small crate in which `low::inner` has this source.
fn faults_of(inner: &str) -> Vec<String> {
    let files = BTreeMap::from([
        (
            "lib.rs",
            "mod high; pub mod low; #[cfg(test)] mod fuzz; pub use high::{Top, Other as Alias}; pub use low::Base;",
        ),
        ("high.rs", "use crate::low::Base; macro_rules! late { () => {} }"),
        ("low/mod.rs", "pub(crate) mod inner;"),
        ("low/inner.rs", inner),
    ]);
    faults("", &["low", "high"], &|path| files.get(path).map(|text| (*text).to_owned()))
}

#[test]
fn an_upward_import_is_found_however_it_is_written() {
    for source in [
        "use crate::high::Top;",
        "use crate::{low::{self, Base}, high::{Top as Mine}};",
        "use crate::high;",
        "use crate::*;",
        "use super::super as root;",
        "fn f() { crate::high::run::<u8>(); }",
        "use super::super::high::Top;",
        "mod deep { use super::super::super::high::Top; }",
        "use crate::Top;",
        "fn f(_: crate::Alias) {}",
        "fn f() { crate::late!(); }",
        "#[cfg(test)] mod tests { fn f() {} } const QUOTE: char = '\"'; use crate::high::Top;",
    ] {
        assert_eq!(faults_of(source).len(), 1, "{source}");
    }
}

#[test]
fn downward_imports_comments_texts_and_tests_are_no_faults() {
    for source in [
        "use crate::Base; use super::Base; pub(in crate::low) fn f<'a>(_: &'a crate::low::Base) {}",
        "// crate::high\nconst A: &str = \"\\\" crate::high\"; const B: &str = r#\"\" crate::high\"#;",
        "#[cfg(test)] mod tests { use crate::high::Top; } #[cfg(test)] mod more;",
    ] {
        assert_eq!(faults_of(source), [""; 0], "{source}");
    }
}

#[test]
fn a_file_of_a_folder_may_use_neither_later_files_nor_items_of_mod_rs() {
    for (source, expected) in [
        ("use crate::outside::high::Top;", 0),
        ("fn early(&self) { self.early(); self.clone(); }", 0),
        ("use crate::folder::high::Top;", 1),
        ("use super::Top;", 1),
        ("use super::Own;", 1),
        ("use crate::folder;", 1),
        ("fn early(&self) { self.late(); }", 1),
        ("fn early(&self) { self.last(); }", 1),
    ] {
        let files = BTreeMap::from([
            ("folder/mod.rs", "mod high; mod low; pub use high::Top; struct Own; impl low::Base { fn last(&self) {} }"),
            ("folder/high.rs", "impl super::low::Base { pub fn late(&self) { self.early(); } }"),
            ("folder/low.rs", source),
        ]);
        let read = |path: &str| files.get(path).map(|text| (*text).to_owned());
        assert_eq!(faults("folder", &["low", "high"], &read).len(), expected, "{source}");
    }
}

#[test]
fn the_order_names_exactly_the_modules_that_exist() {
    let read = |path: &str| Some(if path == "lib.rs" { "mod new;" } else { "" }.to_owned());
    assert_eq!(faults("", &["gone"], &read), ["new has no place in the order", "gone is no module"]);
}
