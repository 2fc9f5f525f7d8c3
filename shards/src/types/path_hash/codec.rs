//! A path hash as a [`DataType`], and in Valkey's RDB files.
//!
//! ```text
//! length: paths   for each:  string: path   length: fields   for each:  string: name   string: value
//! ```
//!
//! A slice is some pages of fields.

use super::IDENTITY;
use super::pages::PagePosition;
use super::value::{PathField, PathHash, StoredPath};
use crate::codec::rdb::{CodecError, Reader, ValueWriter};
use crate::command::ArgsBuf;
use crate::defrag::{Mover, Progress};
use crate::types::{DataType, Decoding, Digest, Identity, Position};

/// The number of a path's page, of the path in that page, and of a page of its fields.
fn position((page, at): PagePosition, field_page: usize) -> Position {
    Position { stage: at as u32, index: (page as u64) << 32 | field_page as u64 }
}

fn page_position(position: Position) -> (PagePosition, usize) {
    (((position.index >> 32) as usize, position.stage as usize), position.index as u32 as usize)
}

impl PathHash {
    /// The path and the page of fields at a position, and the position of the next page.
    fn page_at(&self, from: Position) -> (&StoredPath, &[PathField], Option<Position>) {
        let ((page, at), field_page) = page_position(from);
        let path = self.paths().get((page, at)).expect("a position of this value");
        let pages = path.fields().pages();
        let next = match field_page + 1 < pages.len() {
            true => Some(position((page, at), field_page + 1)),
            false => [(page, at + 1), (page + 1, 0)]
                .into_iter()
                .find(|next| self.paths().get(*next).is_some())
                .map(|next| position(next, 0)),
        };
        (path, &pages[field_page], next)
    }
}

impl DataType for PathHash {
    fn identity(&self) -> &'static Identity {
        &IDENTITY
    }

    fn encoding(&self) -> &'static str {
        "pathhash"
    }

    fn weight(&self) -> usize {
        self.field_count()
    }

    fn bytes(&self) -> usize {
        self.memory()
    }

    fn copy(&self) -> Box<dyn DataType> {
        Box::new(self.clone())
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.drop_fields(budget.max(1));
        self.field_count() == 0
    }

    fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        let (path_at, field_page) = page_position(Position { stage: from.stage as u32, index: from.index as u64 });
        let (path_at, field_page) = self.defragment_page(path_at, field_page, mover)?;
        let Position { stage, index } = position(path_at, field_page);
        Some(Progress { stage: stage.into(), index: index.into() })
    }

    fn encode(&self, mut from: Position, want: usize, out: &mut ValueWriter<'_>) -> Option<Position> {
        if from == Position::START {
            out.length(self.paths().len() as u64);
        }
        let mut written = 0;
        while written < want.max(1) {
            let (path, fields, next) = self.page_at(from);
            if page_position(from).1 == 0 {
                out.string(path.name());
                out.length(path.fields().len() as u64);
            }
            for field in fields {
                out.string(field.name());
                out.string(field.value());
            }
            written += fields.len();
            from = next?;
        }
        Some(from)
    }

    fn rewrite(&self, key: &[u8], from: Position, command: &mut ArgsBuf) -> Option<Position> {
        let (path, fields, next) = self.page_at(from);
        [b"PHSET", key, path.name(), b"FIELDS", fields.len().to_string().as_bytes()]
            .into_iter()
            .for_each(|word| command.push(word));
        fields.iter().flat_map(|field| [field.name(), field.value()]).for_each(|word| command.push(word));
        next
    }

    fn digest(&self, digest: &mut dyn Digest) {
        for path in self.paths().iter_from((0, 0)) {
            path.fields().iter_from((0, 0)).for_each(|field| digest.xor_mixed(&[path.name(), field.name(), field.value()]));
        }
    }
}

pub(super) fn decode(reader: &mut Reader<'_>, _: &Decoding<'_>) -> Result<Box<dyn DataType>, CodecError> {
    let mut value = PathHash::default();
    for _ in 0..reader.length()? {
        let path = reader.string()?.into_bytes();
        let count = reader.length()?;
        if count == 0 || value.get(&path).is_some() {
            return Err(CodecError::Damaged("a path is there twice, or has no fields"));
        }
        let path_at = value.add_path(&path);
        for _ in 0..count {
            let name = reader.string()?.into_bytes();
            if !value.set_at(path_at, &name, &reader.string()?.into_bytes()) {
                return Err(CodecError::Damaged("a field is there twice"));
            }
        }
    }
    if value.field_count() == 0 { Err(CodecError::Empty) } else { Ok(Box::new(value)) }
}
