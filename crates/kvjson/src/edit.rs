//! Changing a document at a location.
//!
//! A packed block is changed in place, or copied once. If the result would not fit the packed form, the containers down to the
//! location become paged first. A paged container that has become small is packed again.

use crate::document::{Document, Large, Paged, Stored};
use crate::names::{self, Name};
use crate::node::{Form, Node, View};
use crate::packed::{ENTRIES_MAX, HEADER, Kind, PAYLOAD_MAX, Packed};
use smallvec::SmallVec;
use std::borrow::Cow;
use std::ops::Range;

/// The way from the root to a node: in each container the position of an entry. Locations sort in the order of the text, and an
/// edit leaves all lesser locations valid.
pub type Location = SmallVec<u32, 6>;

/// A change of one node.
#[derive(Clone)]
pub enum Edit<'a> {
    Replace(Document),
    /// Inserts elements into an array, before an index.
    Insert(usize, &'a [Document]),
    /// Adds a member whose name the object does not have.
    Add(&'a [u8], Document),
    /// Removes elements of an array.
    Remove(Range<usize>),
    /// Removes all other elements of an array.
    Keep(Range<usize>),
    /// Removes the member at a position. As in Redis, the last member takes its place.
    RemoveMember(usize),
    /// Appends UTF-8 to a string.
    Append(&'a [u8]),
}

impl Document {
    /// Changes the node at a location. The caller has checked that the node exists, that the edit suits it, and that the document stays
    /// within its [`Limits`](crate::Limits).
    ///
    /// Removed parts that may take long to free go to `garbage`. They are good only for [`Document::free_some`] and for dropping.
    pub fn edit(&mut self, location: &[u32], edit: Edit<'_>, garbage: &mut Vec<Document>) {
        match (&mut self.0, edit) {
            (Stored::Packed(_), Edit::Replace(value)) if location.is_empty() => *self = value,
            (Stored::Large(_), Edit::Replace(value)) if location.is_empty() => garbage.push(std::mem::replace(self, value)),
            (_, Edit::Keep(kept)) => {
                let Some(View::Array(array)) = self.root().at(location).map(Node::view) else { unreachable!("{SUITS}") };
                for removed in [kept.end..array.len(), 0..kept.start].into_iter().filter(|removed| !removed.is_empty()) {
                    self.edit(location, Edit::Remove(removed), garbage);
                }
            }
            (Stored::Packed(_), Edit::Append(tail)) => {
                let Some(View::Str(head)) = self.root().at(location).map(Node::view) else { unreachable!("{SUITS}") };
                self.edit(location, Edit::Replace(Document::string([head, tail].concat())), garbage);
            }
            (Stored::Packed(bytes), edit) => {
                if edit_packed(bytes, location, &edit).is_none() {
                    *self = Document::large(Large::Paged(unpacked(self.root())));
                    self.edit(location, edit, garbage);
                }
            }
            (Stored::Large(large), edit) => match (&mut **large, edit) {
                (Large::String(string), Edit::Append(tail)) => {
                    if string.capacity() - string.len() < tail.len() {
                        string.reserve_exact(tail.len() + string.len() / 4);
                    }
                    string.extend_from_slice(tail);
                }
                (Large::String(_), _) => unreachable!("{SUITS}"),
                (Large::Paged(paged), edit) => {
                    edit_paged(paged, location, edit, garbage);
                    if let Some(packed) = paged.repacked() {
                        *self = packed;
                    }
                }
            },
        }
    }
}

pub(crate) const SUITS: &str = "an edit suits its node";

fn edit_paged(paged: &mut Paged, location: &[u32], edit: Edit<'_>, garbage: &mut Vec<Document>) {
    match (location, edit) {
        ([position, below @ ..], edit) => paged.update(*position as usize, |value| value.edit(below, edit, garbage)),
        ([], Edit::Insert(index, values)) => (index..).zip(values).for_each(|(index, value)| paged.insert(index, value.clone())),
        // The names of an object with several pages are mostly ids.
        ([], Edit::Add(name, value)) if paged.index.is_some() => paged.push(Some(Name::Own(name)), value),
        ([], Edit::Add(name, value)) => paged.push(Some(Name::sharing(name, names::hash(name))), value),
        ([], Edit::Remove(range)) => paged.remove(range, garbage),
        ([], Edit::RemoveMember(position)) => garbage.push(paged.swap_remove(position)),
        ([], Edit::Replace(_) | Edit::Keep(_) | Edit::Append(_)) => unreachable!("{SUITS}"),
    }
}

/// `None`: nothing has changed, as the result does not fit the packed form.
fn edit_packed(bytes: &mut Box<[u8]>, location: &[u32], edit: &Edit<'_>) -> Option<()> {
    // The offset, kind and payload's length of each container around the change.
    let mut around = SmallVec::<(usize, Kind, usize), 8>::new();
    let offset = |rest: &[u8]| bytes.len() - rest.len();
    let mut rest = &bytes[..];
    let mut enter = |rest: &mut &[u8]| {
        let container = Packed::read(&mut &**rest);
        around.push((offset(rest), container.kind()?, container.payload.len()));
        *rest = &rest[HEADER..];
        Some((container.kind()?, container.payload.len()))
    };
    for position in location {
        let (kind, _) = enter(&mut rest)?;
        kind.skip(*position as usize, &mut rest);
        kind.read_name(&mut rest);
    }
    let (kind, replaced, new) = match edit {
        // A value without its name has the form of an element.
        Edit::Replace(value) => (Kind::Array, 0..1, Cow::Borrowed(packed_form(value)?)),
        _ => {
            let (kind, len) = enter(&mut rest)?;
            let (replaced, new) = new_entries(edit, kind, &rest[..len])?;
            (kind, replaced, Cow::Owned(new))
        }
    };
    kind.skip(replaced.start, &mut rest);
    let start = offset(rest);
    kind.skip(replaced.len(), &mut rest);
    let old = start..offset(rest);
    if bytes.len() - old.len() + new.len() > HEADER + PAYLOAD_MAX {
        return None;
    } else if old.len() == new.len() {
        bytes[old].copy_from_slice(&new);
    } else {
        *bytes = [&bytes[..start], &new, rest].concat().into();
        for (at, kind, len) in around {
            bytes[at..at + HEADER].copy_from_slice(&kind.header(len - old.len() + new.len()));
        }
    }
    Some(())
}

/// Which of a packed container's entries an edit replaces, and by what.
fn new_entries(edit: &Edit<'_>, kind: Kind, mut entries: &[u8]) -> Option<(Range<usize>, Vec<u8>)> {
    let (count, mut new) = (kind.count(entries), Vec::new());
    let replaced = match edit {
        Edit::Insert(index, values) if count + values.len() <= ENTRIES_MAX => {
            for value in *values {
                new.extend_from_slice(packed_form(value)?);
            }
            *index..*index
        }
        Edit::Add(name, value) if count < ENTRIES_MAX => {
            Name::sharing(name, names::hash(name)).pack(&mut new);
            new.extend_from_slice(packed_form(value)?);
            count..count
        }
        Edit::Remove(range) => range.clone(),
        Edit::RemoveMember(position) => {
            kind.skip(position + 1, &mut entries);
            new.extend_from_slice(entries);
            kind.skip(count.saturating_sub(position + 2), &mut entries);
            new.rotate_right(entries.len());
            *position..count
        }
        _ => return None,
    };
    Some((replaced, new))
}

fn packed_form(value: &Document) -> Option<&[u8]> {
    if let Stored::Packed(bytes) = &value.0 { Some(bytes) } else { None }
}

fn unpacked(container: Node<'_>) -> Paged {
    let (mut paged, mut bytes) = (Paged::new(container.kind().expect(SUITS)), Vec::new());
    for (name, value) in container.entries() {
        let Form::Packed(value) = value.0 else { unreachable!("a packed container has packed values") };
        bytes.clear();
        value.pack(&mut bytes);
        paged.push_packed(name, &bytes);
    }
    paged.shrink_to_fit();
    paged
}
