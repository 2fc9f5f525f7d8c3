//! Taking an edit back. It costs a copy of what the edit removes.

use crate::document::Document;
use crate::edit::{Edit, Location, SUITS};
use crate::node::{Node, View};
use std::ops::Range;

/// The inverse of one edit.
pub struct Revert {
    location: Location,
    former: Former,
}

enum Former {
    Value(Document),
    /// An edit that removes what was added.
    Without(Edit<'static>),
    /// Runs of elements with their indexes, in order.
    Elements(Vec<(usize, Vec<Document>)>),
    Member {
        position: usize,
        name: Vec<u8>,
        value: Document,
    },
    /// A string's length in bytes.
    Length(usize),
}

impl Revert {
    /// Call this before the edit.
    pub(crate) fn of(document: &Document, location: &[u32], edit: &Edit<'_>) -> Revert {
        let node = document.root().at(location).expect(SUITS);
        let elements = |range: &Range<usize>| {
            let values = (!range.is_empty()).then(|| node.entries_from(range.start).take(range.len()));
            (range.start, values.into_iter().flatten().map(|(_, value)| value.to_document()).collect())
        };
        let former = match (edit, node.view()) {
            (Edit::Replace(_), _) => Former::Value(node.to_document()),
            (Edit::Insert(index, values), _) => Former::Without(Edit::Remove(*index..index + values.len())),
            (Edit::Add(..), View::Object(object)) => Former::Without(Edit::RemoveMember(object.len())),
            (Edit::Remove(range), _) => Former::Elements(vec![elements(range)]),
            (Edit::Keep(kept), View::Array(array)) => {
                Former::Elements(vec![elements(&(0..kept.start)), elements(&(kept.end..array.len()))])
            }
            (Edit::RemoveMember(position), _) => {
                let (name, value) = member(node, *position);
                Former::Member { position: *position, name, value }
            }
            (Edit::Append(_), View::Str(string)) => Former::Length(string.len()),
            _ => unreachable!("{SUITS}"),
        };
        Revert { location: location.into(), former }
    }

    /// About the bytes that it holds.
    pub fn size(&self) -> usize {
        match &self.former {
            Former::Value(value) | Former::Member { value, .. } => value.size(),
            Former::Elements(runs) => {
                runs.iter().flat_map(|(_, values)| values).map(|value| size_of_val(value) + value.size()).sum()
            }
            Former::Without(_) | Former::Length(_) => 0,
        }
    }

    /// The document must be as the edit has left it.
    pub fn apply(self, document: &mut Document) {
        let Revert { location, former } = self;
        let garbage = &mut Vec::new();
        let node = document.root().at(&location).expect(SUITS);
        match (former, node.view()) {
            (Former::Value(value), _) => document.edit(&location, Edit::Replace(value), garbage),
            (Former::Without(edit), _) => document.edit(&location, edit, garbage),
            (Former::Elements(runs), _) => {
                runs.iter().for_each(|(index, values)| document.edit(&location, Edit::Insert(*index, values), garbage))
            }
            (Former::Member { position, name, value }, View::Object(object)) => {
                let moved = (position < object.len()).then(|| member(node, position));
                document.edit(&location, Edit::Add(&name, value), garbage);
                // The last member has taken the position. Its removal gives that to the one just added.
                if let Some((name, value)) = moved {
                    document.edit(&location, Edit::RemoveMember(position), garbage);
                    document.edit(&location, Edit::Add(&name, value), garbage);
                }
            }
            (Former::Length(len), View::Str(string)) => {
                let string = Document::string(string[..len].to_vec());
                document.edit(&location, Edit::Replace(string), garbage);
            }
            _ => unreachable!("{SUITS}"),
        }
    }
}

fn member(object: Node<'_>, position: usize) -> (Vec<u8>, Document) {
    let (name, value) = object.entries_from(position).next().expect(SUITS);
    (name.expect(SUITS).bytes().to_vec(), value.to_document())
}
