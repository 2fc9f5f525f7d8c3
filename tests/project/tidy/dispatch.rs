//! The rooms of `src/dispatch` keep the order that ARCHITECTURE.md gives them.

use super::{circles, code_below, none, root};
use std::collections::BTreeMap;

/// The first column of the table of rooms.
fn rooms() -> Vec<String> {
    let page = std::fs::read_to_string(root().join("ARCHITECTURE.md")).expect("the page");
    let section = page.split("\n## ").find(|section| section.starts_with("The rooms of dispatch")).expect("the section");
    section.lines().filter_map(|line| Some(line.strip_prefix("| `")?.split('`').next()?.to_owned())).collect()
}

fn room_of(path: &str) -> &str {
    path.split(['/', '.']).next().expect("a first part")
}

/// The types that have methods, each with the rooms of its `impl` blocks and the number of methods in each. `files`: as from
/// [`code_below`].
fn methods(files: &[(String, String)]) -> BTreeMap<String, BTreeMap<String, usize>> {
    let mut types: BTreeMap<String, BTreeMap<String, usize>> = BTreeMap::new();
    for (path, code) in files {
        for block in code.split("\nimpl").skip(1) {
            let (head, body) = block.split("\n}").next().and_then(|block| block.split_once('\n')).unwrap_or_default();
            let name = head.trim_end_matches([' ', '{']).rsplit("> ").next().unwrap_or("").trim().split('<').next().unwrap_or("");
            if !head.contains(" for ") {
                let is_method = |line: &&str| line.starts_with("    ") && !line.starts_with("     ") && line.contains("fn ");
                let count = types.entry(name.to_owned()).or_default().entry(room_of(path).to_owned()).or_default();
                *count += body.lines().filter(is_method).count();
            }
        }
    }
    types
}

/// One line for each use of a later room. `files`: those of the crate.
fn uses_against(order: &[String], files: &[(String, String)]) -> Vec<String> {
    let place = |module: &[String]| order.iter().position(|room| module[0] == "dispatch" && module.get(1) == Some(room));
    let mut wrong = Vec::new();
    for (module, used) in circles::imports(files).iter().filter(|(module, _)| module.len() > 1 && module[0] == "dispatch") {
        let Some(own) = place(module) else {
            wrong.push(format!("{} is not in the table of rooms", module.join("/")));
            continue;
        };
        let later = used.iter().filter(|other| place(other).is_some_and(|other| other > own));
        wrong.extend(later.map(|other| format!("{} uses {}, which comes later", module.join("/"), other.join("/"))));
    }
    wrong
}

#[test]
fn a_room_uses_only_earlier_ones() {
    let (order, files) = (rooms(), code_below("src/dispatch"));
    let mut wrong = uses_against(&order, &code_below("src"));
    let gone = order.iter().filter(|room| !files.iter().any(|(path, _)| room_of(path) == *room));
    wrong.extend(gone.map(|room| format!("there is no room {room} any more")));
    none("the order of the rooms", wrong);
}

/// With a method in a later room, an earlier one could call that room without naming it.
#[test]
fn a_type_has_its_methods_in_one_room() {
    let types = methods(&code_below("src/dispatch"));
    let spread = types.iter().filter(|(name, rooms)| rooms.len() > 1 || *name == "Core");
    none("types with methods in the wrong room", spread.map(|(name, rooms)| format!("{name}: {rooms:?}")).collect());
}

#[test]
fn the_checks_find_what_they_are_for() {
    let file = |path: &str, text: &str| (path.to_owned(), text.to_owned());
    let files = [
        file("lib.rs", "mod dispatch;"),
        file("dispatch/mod.rs", "pub use high::High;"),
        file("dispatch/low.rs", "use crate::dispatch::High;"),
        file("dispatch/high.rs", "use super::low::Low;"),
    ];
    assert_eq!(uses_against(&["low", "high"].map(String::from), &files), ["dispatch/low uses dispatch/high, which comes later"]);
    let block = "\nimpl<'a, W: Copy> Low<'a, W> {\n    pub fn one() {\n        fn inner() {}\n    }\n    fn two() {}\n}";
    let found = methods(&[file("low.rs", block), file("high/mod.rs", block)]);
    assert_eq!(found["Low"], BTreeMap::from([("high".to_owned(), 2), ("low".to_owned(), 2)]));
}
