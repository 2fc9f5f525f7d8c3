//! Finds circles among source files: files that import each other, directly or through others.
//!
//! A path is followed through re-exports to the file that defines the name. A folder's `mod.rs` may name the files of its folder, as it has
//! to declare them; that alone makes no circle.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A path of names from the crate's root, such as `keyspace`, `db`, `Key`.
type Names = Vec<String>;

struct Crate {
    /// The code of each module; the key is its path.
    code: BTreeMap<Names, String>,
    /// What a module imports: the path for each name.
    imports: BTreeMap<Names, BTreeMap<String, Names>>,
}

/// The circles among files, given as (path below `src/`, text without comments and tests). Each is a line such as `a -> b -> a`.
pub(crate) fn circles(files: &[(String, String)]) -> Vec<String> {
    let imports = imports(files);
    let (mut done, mut found) = (BTreeSet::new(), Vec::new());
    for module in imports.keys().filter(|module| !module.is_empty()) {
        follow(module, &imports, &mut Vec::new(), &mut done, &mut found);
    }
    found
}

/// The circles with files of different rooms (folders, or single files, directly below `src/`): one line for each import that closes one.
pub(crate) fn circles_between_rooms(files: &[(String, String)]) -> Vec<String> {
    let imports = imports(files);
    let mut found = Vec::new();
    for (module, used) in imports.iter().filter(|(module, _)| !module.is_empty()) {
        let way_back =
            |other: &Names| way(other, module, &imports).map(|way| written(&[std::slice::from_ref(module), &way[..]].concat()));
        found.extend(used.iter().filter(|other| other[0] != module[0]).filter_map(way_back));
    }
    found
}

/// The modules that each module uses.
pub(crate) fn imports(files: &[(String, String)]) -> BTreeMap<Names, BTreeSet<Names>> {
    let code = files.iter().map(|(path, text)| (module(path), text.clone())).collect();
    let mut all = Crate { code, imports: BTreeMap::new() };
    for (module, code) in &all.code {
        let trees = statements(code).flat_map(|tree| expand(tree, &[]));
        let imports = trees.filter_map(|(path, name)| Some((name, all.absolute(module, &path)?))).collect();
        all.imports.insert(module.clone(), imports);
    }
    all.code.keys().map(|module| (module.clone(), all.used_by(module))).collect()
}

/// The shortest way along imports, with both ends.
fn way(from: &Names, to: &Names, imports: &BTreeMap<Names, BTreeSet<Names>>) -> Option<Vec<Names>> {
    let (mut seen, mut ways) = (BTreeSet::from([from]), VecDeque::from([vec![from]]));
    while let Some(way) = ways.pop_front() {
        let last = *way.last()?;
        if last == to {
            return Some(way.into_iter().cloned().collect());
        }
        ways.extend(imports[last].iter().filter(|next| seen.insert(*next)).map(|next| [&way[..], &[next]].concat()));
    }
    None
}

fn written(way: &[Names]) -> String {
    way.iter().map(|module| module.join("/")).collect::<Vec<_>>().join(" -> ")
}

fn module(path: &str) -> Names {
    let path = path.trim_end_matches(".rs").trim_end_matches("/mod");
    if ["lib", "main"].contains(&path) { Names::new() } else { path.split('/').map(str::to_owned).collect() }
}

/// Depth-first search; reports the circle that a path closes.
fn follow(
    module: &Names,
    edges: &BTreeMap<Names, BTreeSet<Names>>,
    path: &mut Vec<Names>,
    done: &mut BTreeSet<Names>,
    found: &mut Vec<String>,
) {
    if let Some(start) = path.iter().position(|earlier| earlier == module) {
        return found.push(written(&[&path[start..], std::slice::from_ref(module)].concat()));
    }
    if !done.insert(module.clone()) {
        return;
    }
    path.push(module.clone());
    edges[module].iter().for_each(|next| follow(next, edges, path, done, found));
    path.pop();
}

/// The trees of all `use` statements.
fn statements(code: &str) -> impl Iterator<Item = &str> {
    code.split('\n').scan(0, |at, line| Some((std::mem::replace(at, *at + line.len() + 1), line))).filter_map(|(at, line)| {
        let start = line
            .find("use ")
            .filter(|&start| start == 0 || line[..start].trim_start().is_empty() || line.trim().starts_with("pub"))?;
        code[at + start + 4..].split(';').next()
    })
}

/// The paths in the tree of a `use` statement, with the name that each gets.
fn expand(tree: &str, prefix: &[String]) -> Vec<(Names, String)> {
    let mut found = Vec::new();
    for part in split_at_commas(tree).into_iter().map(str::trim).filter(|part| !part.is_empty()) {
        let (path, rest) = part.split_once('{').map_or((part, None), |(path, rest)| (path, Some(rest)));
        let (path, name) = path.split_once(" as ").unwrap_or((path, ""));
        let mut names = prefix.to_vec();
        names.extend(path.split("::").map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned));
        if let Some(rest) = rest {
            found.extend(expand(rest.trim_end().trim_end_matches('}'), &names));
            continue;
        }
        names.pop_if(|last| last == "self");
        let own = names.last().cloned().unwrap_or_default();
        found.push((names, if name.is_empty() { own } else { name.trim().to_owned() }));
    }
    found
}

fn split_at_commas(tree: &str) -> Vec<&str> {
    let (mut depth, mut start, mut parts) = (0, 0, Vec::new());
    for (at, byte) in tree.bytes().enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' => depth -= 1,
            b',' if depth == 0 => {
                parts.push(&tree[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&tree[start..]);
    parts
}

impl Crate {
    /// A path as written in `module`, from the crate's root. `None`: it is not of this crate.
    fn absolute(&self, module: &Names, path: &[String]) -> Option<Names> {
        let up = path.iter().take_while(|name| *name == "super").count();
        let (base, rest) = match path.first()?.as_str() {
            "crate" => (Names::new(), &path[1..]),
            "self" => (module.clone(), &path[1..]),
            "super" => (module[..module.len().checked_sub(up)?].to_vec(), &path[up..]),
            first => {
                let child = [module.as_slice(), &[first.to_owned()]].concat();
                (self.code.contains_key(&child).then(|| module.clone())?, path)
            }
        };
        Some([base, rest.to_vec()].concat())
    }

    /// The module that defines what a path names.
    fn defining(&self, path: &[String], depth: usize) -> Names {
        let inside = (0..=path.len()).rev().find(|&len| self.code.contains_key(&path[..len])).expect("the crate has a root");
        let import = path.get(inside).and_then(|name| self.imports.get(&path[..inside])?.get(name));
        match import {
            Some(import) if depth < 10 => self.defining(&[import, &path[inside + 1..]].concat(), depth + 1),
            _ => path[..inside].to_vec(),
        }
    }

    /// The modules whose definitions `module` uses, by imports or by paths in its code.
    fn used_by(&self, module: &Names) -> BTreeSet<Names> {
        let code = &self.code[module];
        let imports = &self.imports[module];
        let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
        let written = code.split(|c| !is_name(c)).filter(|path| path.contains("::")).filter_map(|path| {
            let path: Names = path.trim_matches(':').split("::").map(str::to_owned).collect();
            let imported = || Some([imports.get(&path[0])?, &path[1..]].concat());
            self.absolute(module, &path).or_else(imported)
        });
        let used = imports.values().cloned().chain(written).map(|path| self.defining(&path, 0));
        let is_own_file = |other: &Names| other.len() > module.len() && other.starts_with(module);
        used.filter(|other| other != module && !other.is_empty() && !is_own_file(other)).collect()
    }
}

fn file(path: &str, text: &str) -> (String, String) {
    (path.to_owned(), text.to_owned())
}

#[test]
fn circles_are_found_through_re_exports() {
    let mut files = vec![
        file("lib.rs", "pub mod a;\npub use a::{Inner, b::Deep as Renamed};"),
        file("a/mod.rs", "mod b;\npub use b::Deep;\npub struct Inner;\nfn f() { b::g() }"),
        file("a/b.rs", "use super::Inner;\npub struct Deep;"),
        file("c.rs", "use crate::a::{\n    Deep,\n    Inner,\n};"),
    ];
    assert!(circles(&files).is_empty());
    files[2].1.push_str("fn f() -> crate::c::C {}");
    assert_eq!(circles(&files), ["a/b -> c -> a/b"]);
}

#[test]
fn circles_inside_a_room_are_allowed_where_rooms_are_asked_for() {
    let mut files = vec![
        file("main.rs", "mod a;\nmod b;"),
        file("a/one.rs", "use super::two::Two;\nuse crate::b::B;"),
        file("a/two.rs", "use super::one::One;"),
        file("b.rs", "pub struct B;"),
    ];
    assert!(circles_between_rooms(&files).is_empty());
    files[3].1.push_str("use crate::a::two::Two;");
    assert_eq!(circles_between_rooms(&files), ["a/one -> b -> a/two -> a/one", "b -> a/two -> a/one -> b"]);
}
