//! Random edits of documents in all forms, compared with those of a plain tree.

use super::{list, parsed, text};
use crate::document::{Large, Stored};
use crate::{Budget, BuildStep, Document, Edit, Limits, Location, Path, Target, View, packed};
use proptest::prelude::*;
use proptest::test_runner::TestRng;

enum Tree {
    /// The text of a number or constant.
    Scalar(String),
    String(String),
    Array(Vec<Tree>),
    Object(Vec<(String, Tree)>),
}

impl Tree {
    fn text(&self) -> String {
        let quoted = |string: &str| serde_json::Value::from(string).to_string();
        match self {
            Tree::Scalar(text) => text.clone(),
            Tree::String(string) => quoted(string),
            Tree::Array(elements) => format!("[{}]", list(elements.len(), |at| elements[at].text())),
            Tree::Object(members) => {
                format!("{{{}}}", list(members.len(), |at| format!("{}:{}", quoted(&members[at].0), members[at].1.text())))
            }
        }
    }
}

struct Dice {
    random: TestRng,
    names: usize,
}

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.random.next_u32() as usize % bound
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn string(&mut self) -> String {
        let len = if self.below(12) == 0 { self.pick(&[126, 252, 4092]) } else { 0 } + self.below(6);
        "x".repeat(len) + self.pick(&["", "", "é", "\"\\\n\u{1}"])
    }

    fn name(&mut self) -> String {
        self.names += 1;
        format!("{}{}", self.string(), self.names)
    }

    fn number(&mut self, kind: usize) -> Tree {
        let int = self.random.next_u64() as i64 >> self.pick(&[0, 40, 56]);
        Tree::Scalar(match kind {
            0 => int.to_string(),
            1 => format!("{}.01", int % 100_000),
            2 => format!("{}.5", int % 1000),
            _ => format!("{:?}", (int % 1000) as f64 / 7.0),
        })
    }

    /// A value with up to about `nodes` nodes.
    fn tree(&mut self, nodes: usize) -> Tree {
        let (count, kind) = (self.pick(&[0, 2, 3, 5, 20, 65, 128, 129, 400]).min(nodes), self.below(4));
        match if nodes > 4 { 3 + self.below(5) } else { self.below(5) } {
            0 => Tree::Scalar(self.pick(&["null", "true", "false", "18446744073709551615", "-0.0", "1e300"]).into()),
            1 => self.number(kind),
            2 => Tree::String(self.string()),
            3 | 5 => Tree::Array((0..count).map(|_| self.tree((nodes - 1) / count)).collect()),
            4 | 6 => Tree::Object((0..count).map(|_| (self.name(), self.tree((nodes - 1) / count))).collect()),
            _ => Tree::Array((0..count).map(|_| self.number(kind)).collect()),
        }
    }

    /// Makes the same edit in the tree and in the document, at the location or below it.
    fn edit(&mut self, tree: &mut Tree, document: &mut Document, location: &mut Location) {
        let (choice, nodes) = (self.below(10), self.pick(&[0, 0, 0, 5, 200]));
        let mut apply = |edit: Edit<'_>| document.edit(location, edit, &mut Vec::new());
        match (tree, choice) {
            (Tree::Array(elements), 0..5) if !elements.is_empty() => {
                let at = self.below(elements.len());
                location.push(at as u32);
                self.edit(&mut elements[at], document, location);
            }
            (Tree::Object(members), 0..5) if !members.is_empty() => {
                let at = self.below(members.len());
                location.push(at as u32);
                self.edit(&mut members[at].1, document, location);
            }
            (Tree::Array(elements), 5 | 6) => {
                let (at, new): (_, Vec<_>) = (self.below(elements.len() + 1), (0..=nodes).map(|_| self.tree(1)).collect());
                apply(Edit::Insert(at, &new.iter().map(|tree| parsed(&tree.text())).collect::<Vec<_>>()));
                elements.splice(at..at, new);
            }
            (Tree::Array(elements), 7..) => {
                let start = self.below(elements.len() + 1);
                let range = start..elements.len().min(start + 1 + nodes);
                let removed = elements.drain(range.clone()).collect();
                if choice == 9 && nodes > 0 {
                    *elements = removed;
                    apply(Edit::Keep(range));
                } else {
                    apply(Edit::Remove(range));
                }
            }
            (Tree::Object(members), 5..8) => (0..=nodes).for_each(|_| {
                let (name, value) = (self.name(), self.tree(1));
                apply(Edit::Add(name.as_bytes(), parsed(&value.text())));
                members.push((name, value));
            }),
            (Tree::Object(members), 8..) => (0..members.len().min(nodes + 1)).for_each(|_| {
                let at = self.below(members.len());
                apply(Edit::RemoveMember(at));
                members.swap_remove(at);
            }),
            (Tree::String(string), 0..6) => {
                let tail = self.string();
                apply(Edit::Append(tail.as_bytes()));
                *string += &tail;
            }
            (tree, _) => {
                *tree = self.tree(nodes);
                apply(Edit::Replace(parsed(&tree.text())));
            }
        }
    }
}

fn check_invariants(document: &Document) {
    let Stored::Large(large) = &document.0 else { return };
    let Large::Paged(paged) = &**large else { return };
    for (at, page) in paged.pages.iter().enumerate() {
        assert_eq!((paged.counts.of(at), paged.sizes.of(at)), (paged.kind.count(&page.bytes), page.size()));
        assert!(!page.bytes.is_empty() && paged.kind.skip(paged.counts.of(at), &mut &page.bytes[..]) == page.links.len());
        page.links.iter().for_each(check_invariants);
    }
    if let Some(index) = &paged.index {
        let names = paged.pages.iter().flat_map(|page| packed::names(&page.bytes));
        assert!(names.map(|name| paged.position(name)).eq((0..index.members.len()).map(Some)));
    }
}

/// The document that the steps build.
fn rebuilt(document: &Document) -> Document {
    let (mut copy, mut offset) = (parsed("0"), 0);
    while let Some((step, next)) = document.step(offset, 10) {
        let (BuildStep::Set { path, .. } | BuildStep::Append { path, .. }) = &step;
        let path = Path::from_bytes(path).unwrap();
        let find = |path: &Path| path.locate(copy.root(), &mut Budget::new(copy.size(), &Limits::CLIENT)).unwrap().remove(0);
        match (step, path.target()) {
            (BuildStep::Set { value, .. }, Target::Member(name)) => {
                let location = find(&path.parent()).0;
                copy.edit(&location, Edit::Add(name, value.to_document()), &mut Vec::new());
            }
            (BuildStep::Set { value, .. }, _) => copy = value.to_document(),
            (BuildStep::Append { values, .. }, _) => {
                let ((location, node), values): (_, Vec<_>) =
                    (find(&path), values.iter().map(|value| value.to_document()).collect());
                let View::Array(array) = node.view() else { panic!("no array") };
                copy.edit(&location, Edit::Insert(array.len(), &values), &mut Vec::new());
            }
        }
        offset = next;
    }
    copy
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 8, max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn a_document_equals_its_tree(random in Just(()).prop_perturb(|(), random| random)) {
        let mut dice = Dice { random, names: 0 };
        let nodes = dice.pick(&[5, 150, 1500]);
        let mut tree = dice.tree(nodes);
        let mut document = parsed(&tree.text());
        for _ in 0..5 {
            (0..15).for_each(|_| dice.edit(&mut tree, &mut document, &mut Location::new()));
            check_invariants(&document);
            assert!(text(&document) == tree.text());
        }
        let mut offset = 0;
        while offset < document.size() {
            offset = document.relocate(offset, &mut |_, _| true);
        }
        let (mut sliced, slice) = (Vec::new(), 1 + document.size() / dice.pick(&[3, 2000]));
        (0..document.size()).step_by(slice).for_each(|start| document.write_slice(start..start + slice, &mut sliced));
        assert!(sliced == tree.text().as_bytes() && rebuilt(&document).root().to_text() == sliced);
        assert!(Document::parse(&sliced).unwrap().root() == document.root());
        assert!((0..=document.size() / 100).any(|_| document.free_some(&mut 100)));
    }
}

/// The address and length of each block.
fn blocks(document: &mut Document) -> std::collections::BTreeSet<(usize, usize)> {
    let (mut blocks, mut offset) = (std::collections::BTreeSet::new(), 0);
    while offset < document.size() {
        offset = document.relocate(offset, &mut |address, len| (blocks.insert((address, len)), false).1);
    }
    blocks
}

#[test]
fn a_small_change_copies_little_of_a_large_document() {
    let (array, object) = (list(20_010, |at| format!("[{at}]")), list(20_010, |at| format!("\"{at}\":{at}")));
    let (mut document, value) = (parsed(&format!("[[{array}],{{{object}}}]")), [parsed("\"value\"")]);
    for (location, edit) in [
        (&[0][..], Edit::Insert(20_010, &value)),
        (&[0], Edit::Remove(9000..9001)),
        (&[0, 7000], Edit::Insert(0, &value)),
        (&[1], Edit::Add(b"new", value[0].clone())),
        (&[1], Edit::RemoveMember(9000)),
        (&[1, 7000], Edit::Replace(value[0].clone())),
    ] {
        let before = blocks(&mut document);
        document.edit(location, edit, &mut Vec::new());
        let copied: usize = blocks(&mut document).difference(&before).map(|(_, len)| len).sum();
        assert!((1..2000).contains(&copied), "{copied}");
    }
}

#[test]
fn removals_give_memory_back() {
    for text in [format!("[{}]", list(5000, |at| format!("[{at}]"))), format!("{{{}}}", list(5000, |at| format!("\"{at}\":0")))] {
        let mut document = parsed(&text);
        let (before, locations) = (document.heap_bytes(), (0..5000).filter(|at| at % 50 != 0).map(|at| Location::from([at])));
        assert_eq!(crate::Editor::new(&mut document, &mut Vec::new(), None).remove(locations.collect()), 4900);
        check_invariants(&document);
        assert!(document.heap_bytes() < before / 10, "{} of {before}", document.heap_bytes());
    }
}
