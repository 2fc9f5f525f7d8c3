//! Changes that consist of several edits, and that the caller may want to take back.

use crate::document::Document;
use crate::edit::{Edit, Location, SUITS};
use crate::node::{Node, View};
use crate::packed::Kind;
use crate::revert::Revert;

pub struct Editor<'a> {
    document: &'a mut Document,
    garbage: &'a mut Vec<Document>,
    reverts: Option<&'a mut Vec<Revert>>,
}

impl<'a> Editor<'a> {
    /// `garbage`: see [`Document::edit`]. `reverts` gets one for each edit.
    pub fn new(document: &'a mut Document, garbage: &'a mut Vec<Document>, reverts: Option<&'a mut Vec<Revert>>) -> Self {
        Editor { document, garbage, reverts }
    }

    /// See [`Document::edit`].
    #[inline]
    pub fn edit(&mut self, location: &[u32], edit: Edit<'_>) {
        if let Some(reverts) = &mut self.reverts {
            reverts.push(Revert::of(self.document, location, &edit));
        }
        self.document.edit(location, edit, self.garbage);
    }

    /// Removes the nodes at these locations, none of which is the root's. Returns their number, without those inside another one.
    pub fn remove(&mut self, mut locations: Vec<Location>) -> usize {
        locations.sort_unstable();
        locations.dedup_by(|later, earlier| later.starts_with(earlier));
        let mut targets: Vec<_> = locations
            .iter()
            .filter_map(|location| location.split_last())
            .map(|(last, parent)| (parent, *last as usize))
            .collect();
        targets.sort_unstable();
        for siblings in targets.chunk_by(|one, other| one.0 == other.0).rev() {
            let parent = siblings[0].0;
            let container = self.document.root().at(parent).expect(SUITS);
            if container.kind() == Some(Kind::Array) {
                for run in siblings.chunk_by(|one, next| one.1 + 1 == next.1).rev() {
                    self.edit(parent, Edit::Remove(run[0].1..run[0].1 + run.len()));
                }
                continue;
            }
            // Redis removes members in the order of their names, which decides the order of the others.
            let names = siblings.iter().filter_map(|(_, position)| container.entries_from(*position).next()?.0);
            let mut names: Vec<_> = names.map(|name| name.bytes().to_vec()).collect();
            names.sort_unstable();
            for name in names {
                self.edit(parent, Edit::RemoveMember(self.position(parent, &name).expect(SUITS)));
            }
        }
        targets.len()
    }

    /// Applies a merge patch (RFC 7396) to the node at a location. The rest is as for [`Document::edit`].
    pub fn merge(&mut self, location: &mut Location, patch: Node<'_>) {
        let View::Object(patch) = patch.view() else { return self.edit(location, Edit::Replace(patch.to_document())) };
        if self.document.root().at(location).and_then(Node::kind) != Some(Kind::Object) {
            self.edit(location, Edit::Replace(Node::EMPTY_OBJECT.to_document()));
        }
        for (name, value) in patch.iter() {
            match (self.position(location, name), value.view()) {
                (None, View::Null) => {}
                (Some(position), View::Null) => self.edit(location, Edit::RemoveMember(position)),
                (Some(position), _) => {
                    location.push(position as u32);
                    self.merge(location, value);
                    location.pop();
                }
                (None, _) => {
                    let mut member = Node::NULL.to_document();
                    Editor::new(&mut member, self.garbage, None).merge(&mut Location::new(), value);
                    self.edit(location, Edit::Add(name, member));
                }
            }
        }
    }

    /// The position of a member in the object at a location.
    fn position(&self, location: &[u32], name: &[u8]) -> Option<usize> {
        let View::Object(object) = self.document.root().at(location)?.view() else { return None };
        object.find(name).map(|(position, _)| position)
    }
}
