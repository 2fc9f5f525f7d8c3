//! The value itself: paths in the order of their bytes, so that those with a prefix are a range.
//!
//! A path's fields are in the order of a fixed hash of their names. That hash is PHSCAN's cursor, which must be a number and must
//! survive changes. Colliding names cost nothing but a longer reply of PHSCAN.

use super::pages::{PagePosition, SortedPages};
use crate::defrag::Mover;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Clone, Default)]
pub(super) struct PathHash {
    paths: SortedPages<StoredPath>,
    /// The fields of all paths.
    field_count: usize,
    /// The sum of the paths' `bytes`.
    bytes: usize,
}

#[derive(Clone)]
pub(super) struct StoredPath {
    name: Box<[u8]>,
    /// Never empty.
    fields: SortedPages<PathField>,
    /// The memory of the path and its fields, without the spare room of pages.
    bytes: usize,
}

#[derive(Clone)]
pub(super) struct PathField {
    /// The name, then the value.
    bytes: Box<[u8]>,
    name_len: u32,
    hash: u32,
}

impl PathField {
    pub(super) fn name(&self) -> &[u8] {
        &self.bytes[..self.name_len as usize]
    }

    pub(super) fn value(&self) -> &[u8] {
        &self.bytes[self.name_len as usize..]
    }

    pub(super) fn hash(&self) -> u32 {
        self.hash
    }

    fn memory(&self) -> usize {
        size_of::<PathField>() + self.bytes.len()
    }
}

impl StoredPath {
    pub(super) fn name(&self) -> &[u8] {
        &self.name
    }

    pub(super) fn fields(&self) -> &SortedPages<PathField> {
        &self.fields
    }

    pub(super) fn memory(&self) -> usize {
        self.bytes
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.fields.get(self.find(name).ok()?).map(PathField::value)
    }

    /// The position of a field; or, as the error, the position where it belongs.
    fn find(&self, name: &[u8]) -> Result<PagePosition, PagePosition> {
        let hash = hash_of(name);
        let position = self.fields.seek(|field| (field.hash, field.name()) < (hash, name));
        if self.fields.get(position).is_some_and(|field| field.name() == name) { Ok(position) } else { Err(position) }
    }

    /// True: the field is new.
    fn set(&mut self, name: &[u8], value: &[u8]) -> bool {
        let name_len = u32::try_from(name.len()).expect("arguments and the strings of files are below 4 GiB");
        let field = PathField { bytes: [name, value].concat().into(), name_len, hash: hash_of(name) };
        self.bytes += field.memory();
        let found = self.find(name);
        match found {
            Ok(position) => self.bytes -= std::mem::replace(self.fields.get_mut(position).expect("it was found"), field).memory(),
            Err(position) => self.fields.insert(position, field),
        }
        found.is_err()
    }

    /// Moves the blocks of a page of fields; false if that is the last, or none.
    fn defragment_page(&mut self, page: usize, mover: &mut Mover) -> bool {
        if page == 0 {
            mover.slice(&mut self.name);
        }
        self.fields.defragment_page(page, mover).into_iter().flatten().for_each(|field| mover.slice(&mut field.bytes));
        page + 1 < self.fields.pages().len()
    }
}

impl PathHash {
    pub(super) fn paths(&self) -> &SortedPages<StoredPath> {
        &self.paths
    }

    pub(super) fn field_count(&self) -> usize {
        self.field_count
    }

    pub(super) fn memory(&self) -> usize {
        self.bytes
    }

    pub(super) fn get(&self, path: &[u8]) -> Option<&StoredPath> {
        self.paths.get(self.find(path).ok()?)
    }

    /// Where the paths that begin with `prefix` begin and end.
    pub(super) fn range(&self, prefix: &[u8]) -> (PagePosition, PagePosition) {
        (
            self.paths.seek(|path| path.name() < prefix),
            self.paths.seek(|path| path.name() < prefix || path.name.starts_with(prefix)),
        )
    }

    /// The paths that are prefixes of `query`, the longest first. Each search finds one, or shortens the query.
    pub(super) fn prefixes<'a>(&'a self, query: &'a [u8]) -> impl Iterator<Item = &'a StoredPath> {
        let mut rest = Some(query);
        std::iter::from_fn(move || {
            loop {
                let query = rest?;
                let path = self.paths.before(self.paths.seek(|path| path.name() <= query))?;
                let common = path.name.iter().zip(query).take_while(|(one, other)| one == other).count();
                if common == path.name.len() {
                    rest = common.checked_sub(1).map(|len| &query[..len]);
                    return Some(path);
                }
                rest = Some(&query[..common]);
            }
        })
    }

    /// Sets fields of a path, of which there must be at least one. Returns how many are new.
    pub(super) fn set<'f>(&mut self, path: &[u8], fields: impl IntoIterator<Item = (&'f [u8], &'f [u8])>) -> usize {
        let position = self.find(path).unwrap_or_else(|_| self.add_path(path));
        fields.into_iter().filter(|(name, value)| self.set_at(position, name, value)).count()
    }

    /// Adds a path that is missing. The caller must give it a field.
    pub(super) fn add_path(&mut self, path: &[u8]) -> PagePosition {
        let bytes = size_of::<StoredPath>() + size_of::<Vec<PathField>>() + path.len();
        self.put(StoredPath { name: path.into(), fields: SortedPages::default(), bytes });
        self.find(path).expect("it was added")
    }

    /// Sets a field of the path at a position. True: the field is new.
    pub(super) fn set_at(&mut self, position: PagePosition, name: &[u8], value: &[u8]) -> bool {
        let path = self.paths.get_mut(position).expect("the position of a path");
        self.bytes -= path.bytes;
        let is_new = path.set(name, value);
        self.bytes += path.bytes;
        self.field_count += usize::from(is_new);
        is_new
    }

    /// Adds a whole path that is missing.
    pub(super) fn put(&mut self, path: StoredPath) {
        let position = self.paths.seek(|other| other.name < path.name);
        self.field_count += path.fields.len();
        self.bytes += path.bytes;
        self.paths.insert(position, path);
    }

    /// Removes fields, and with the last one the path. Returns how many there were.
    pub(super) fn remove_fields<'f>(&mut self, path: &[u8], names: impl IntoIterator<Item = &'f [u8]>) -> usize {
        let Ok(position) = self.find(path) else { return 0 };
        let path = self.paths.get_mut(position).expect("it was found");
        let mut removed = 0;
        for name in names {
            if let Ok(position) = path.find(name) {
                let bytes = path.fields.remove(position).memory();
                path.bytes -= bytes;
                self.bytes -= bytes;
                removed += 1;
            }
        }
        self.field_count -= removed;
        if path.fields.len() == 0 {
            self.bytes -= self.paths.remove(position).bytes;
        }
        removed
    }

    /// Where a path, and with `with_subpaths` all that begin with it, begin and end.
    pub(super) fn selected(&self, path: &[u8], with_subpaths: bool) -> (PagePosition, PagePosition) {
        match self.find(path) {
            _ if with_subpaths => self.range(path),
            Ok((page, at)) => ((page, at), (page, at + 1)),
            Err(position) => (position, position),
        }
    }

    /// Removes the paths between two positions, and returns them as a value, which can be freed in slices.
    pub(super) fn split_off(&mut self, (from, to): (PagePosition, PagePosition)) -> PathHash {
        let mut removed = PathHash { paths: self.paths.split_off(from, to), ..PathHash::default() };
        for path in removed.paths.iter_from((0, 0)) {
            removed.field_count += path.fields.len();
            removed.bytes += path.bytes;
        }
        self.field_count -= removed.field_count;
        self.bytes -= removed.bytes;
        removed
    }

    /// Drops up to `count` fields from the end.
    pub(super) fn drop_fields(&mut self, count: usize) {
        for _ in 0..count.min(self.field_count) {
            let path = self.paths.last_mut().expect("fields have a path");
            let bytes = path.fields.pop().map_or(0, |field| field.memory());
            path.bytes -= bytes;
            self.bytes -= bytes;
            self.field_count -= 1;
            if path.fields.len() == 0 {
                self.bytes -= self.paths.pop().map_or(0, |path| path.bytes);
            }
        }
    }

    /// Moves the blocks of one page of the fields of the path at a position. Returns the next such position and page; `None` at
    /// the end.
    pub(super) fn defragment_page(
        &mut self,
        (page, at): PagePosition,
        field_page: usize,
        mover: &mut Mover,
    ) -> Option<(PagePosition, usize)> {
        if (at, field_page) == (0, 0) {
            self.paths.defragment_page(page, mover);
        }
        self.paths.pages().get(page)?;
        Some(match self.paths.get_mut((page, at)).map(|path| path.defragment_page(field_page, mover)) {
            Some(true) => ((page, at), field_page + 1),
            Some(false) => ((page, at + 1), 0),
            None => ((page + 1, 0), 0),
        })
    }

    /// The position of a path; or, as the error, the position where it belongs.
    fn find(&self, name: &[u8]) -> Result<PagePosition, PagePosition> {
        let position = self.paths.seek(|path| path.name() < name);
        if self.paths.get(position).is_some_and(|path| path.name() == name) { Ok(position) } else { Err(position) }
    }
}

fn hash_of(name: &[u8]) -> u32 {
    (xxh3_64(name) >> 32) as u32
}
