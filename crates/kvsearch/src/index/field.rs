//! What an index holds for one field of the schema.

use super::column::Column;
use super::content::Content;
use super::figures::{Failures, Figures};
use super::numbers::Numbers;
use super::shapes::Shapes;
use super::tags::Tags;
use crate::schema::{Field, FieldKind};
use crate::text::fold;
use crate::vector::{Linking, VectorIndex};
use roaring::RoaringBitmap;
use std::borrow::Cow;

pub struct FieldIndex {
    values: Values,
    /// The documents without the field, if it has INDEXMISSING.
    pub missing: RoaringBitmap,
    /// The first string of each document, if the field is SORTABLE.
    sortable: Column<Box<[u8]>>,
    sortable_bytes: usize,
    pub(super) failures: Failures,
}

enum Values {
    /// TEXT fields share one index, and NOINDEX needs none.
    None,
    Tags(Box<Tags>),
    Numbers(Numbers),
    Shapes(Shapes),
    Vectors(Box<VectorIndex>),
}

impl FieldIndex {
    pub(super) fn new(field: &Field) -> Self {
        let values = match &field.kind {
            FieldKind::Numeric => Values::Numbers(Numbers::default()),
            _ if field.no_index => Values::None,
            FieldKind::Text(_) => Values::None,
            FieldKind::Tag(_) => Values::Tags(Box::default()),
            FieldKind::Geo => Values::Numbers(Numbers::default()),
            FieldKind::GeoShape(_) => Values::Shapes(Shapes::default()),
            FieldKind::Vector(options) => Values::Vectors(Box::new(options.new_index())),
        };
        FieldIndex {
            values,
            missing: RoaringBitmap::new(),
            sortable: Column::default(),
            sortable_bytes: 0,
            failures: Failures::default(),
        }
    }

    pub fn tags(&self) -> Option<&Tags> {
        if let Values::Tags(tags) = &self.values { Some(tags) } else { None }
    }

    pub fn numbers(&self) -> Option<&Numbers> {
        if let Values::Numbers(numbers) = &self.values { Some(numbers) } else { None }
    }

    pub fn vectors(&self) -> Option<&VectorIndex> {
        if let Values::Vectors(vectors) = &self.values { Some(vectors) } else { None }
    }

    pub(super) fn vectors_mut(&mut self) -> Option<&mut VectorIndex> {
        if let Values::Vectors(vectors) = &mut self.values { Some(vectors) } else { None }
    }

    pub fn shapes(&self) -> Option<&Shapes> {
        if let Values::Shapes(shapes) = &self.values { Some(shapes) } else { None }
    }

    pub fn sortable(&self, id: u32) -> Option<&[u8]> {
        self.sortable.get(id).map(|text| &**text)
    }

    /// Replaces the values of a document. Returns the estimated nanoseconds.
    pub(super) fn set(&mut self, id: u32, field: &Field, content: Content<'_>, linking: Linking) -> usize {
        if field.index_missing && matches!(content, Content::Missing) {
            self.missing.insert(id);
        } else {
            self.missing.remove(id);
        }
        match (&mut self.values, content) {
            (Values::None, _) => 0,
            (Values::Tags(tags), content) => {
                let before = tags.of(id).len();
                tags.set(id, field, content.strings());
                300 * (before + tags.of(id).len())
            }
            (Values::Numbers(numbers), content) => {
                let before = numbers.of(id).count();
                numbers.set(id, content.numbers());
                300 * (before + content.numbers().len())
            }
            (Values::Shapes(shapes), Content::Shape(shape)) => shapes.set(id, Some(*shape)),
            (Values::Shapes(shapes), _) => shapes.set(id, None),
            (Values::Vectors(vectors), Content::Vectors(blobs)) if !blobs.is_empty() => vectors.set(id, &blobs, linking),
            (Values::Vectors(vectors), _) => vectors.remove(id),
        }
    }

    pub(super) fn set_sortable(&mut self, id: u32, field: &Field, text: Option<&[u8]>) {
        let text = text.map(|text| if field.unnormalized { Cow::Borrowed(text) } else { fold(text) });
        if self.sortable(id) != text.as_deref() {
            self.sortable_bytes += text.as_ref().map_or(0, |text| text.len());
            self.sortable_bytes -= self.sortable.replace(id, text.map(Box::from)).map_or(0, |old| old.len());
        }
    }

    pub(super) fn remove(&mut self, id: u32, field: &Field) -> usize {
        self.set_sortable(id, field, None);
        self.set(id, field, Content::Strings(Default::default()), Linking::Now)
    }

    pub(super) fn measure(&self, figures: &mut Figures) {
        figures.sortable_bytes += self.sortable.bytes() + self.sortable_bytes;
        match &self.values {
            Values::None => {}
            Values::Tags(tags) => {
                figures.records += tags.dictionary.records();
                figures.inverted_bytes += tags.bytes();
            }
            Values::Numbers(numbers) => {
                figures.records += numbers.records();
                figures.inverted_bytes += numbers.bytes();
            }
            Values::Shapes(shapes) => figures.shape_bytes += shapes.bytes(),
            Values::Vectors(vectors) => figures.vector_bytes += vectors.bytes(),
        }
    }

    pub(super) fn free_some(&mut self) -> bool {
        self.sortable.free_some()
            && match &mut self.values {
                Values::None => true,
                Values::Tags(tags) => tags.free_some(),
                Values::Numbers(numbers) => numbers.free_some(),
                Values::Shapes(shapes) => shapes.free_some(),
                Values::Vectors(vectors) => vectors.free_some(),
            }
    }
}
