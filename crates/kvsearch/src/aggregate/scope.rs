//! The properties that the clauses between two GROUPBYs can name, and their columns.

use super::clauses::{bare, check_count};
use super::load::{Load, Source};
use super::order::SortKey;
use super::table::Column;
use crate::expression::{MATCHED_TERMS, Text, Work};
use crate::schema::Definition;
use kvshard::{Args, Error};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Scope<'a> {
    /// `None` behind a GROUPBY, where rows are no documents.
    definition: Option<&'a Definition>,
    loads_all: bool,
    pub columns: Vec<Column>,
    by_name: BTreeMap<Text, usize>,
    /// The properties that a step has read without a LOAD. Their values may be rounded or in lower case, so a LOAD replaces them.
    implicit: BTreeSet<Text>,
    /// Bounds the copies that [`Scope::names`] makes.
    copied: Work,
    /// By column.
    loads: BTreeMap<usize, Load>,
}

impl<'a> Scope<'a> {
    pub(crate) fn of_documents(definition: &'a Definition) -> Self {
        Scope { definition: Some(definition), ..Scope::default() }
    }

    /// Adds a column that the caller or a GROUPBY fills.
    pub(crate) fn add(&mut self, name: &[u8]) -> Result<usize, Error> {
        if self.by_name.insert(Text::from(name), self.columns.len()).is_some() {
            return Err(Error::repeating("Property `", name, "` specified more than once"));
        }
        self.columns.push(Column::Named(Text::from(name)));
        check_count(self.columns.len(), "properties").map(|()| self.columns.len() - 1)
    }

    /// The column that an APPLY writes.
    pub(crate) fn assign(&mut self, name: &[u8]) -> Result<usize, Error> {
        self.implicit.remove(name);
        self.used(name).map_or_else(|| self.add(name), Ok)
    }

    /// The column that a step reads. A field of the schema needs no LOAD, and after `LOAD *` no field does.
    pub(crate) fn read(&mut self, name: &[u8]) -> Result<Option<usize>, Error> {
        let known = self.used(name);
        let (None, Some(definition)) = (known, self.definition) else { return Ok(known) };
        let source = match definition.field(name) {
            _ if self.loads_all => Source::new(definition, name),
            Some((at, field)) => Source::sortable(at, field).unwrap_or_else(|| Source::new(definition, name)),
            None => return Ok(None),
        };
        let column = self.add(name)?;
        self.loads.insert(column, Load { column, source, is_used: true });
        self.implicit.insert(Text::from(name));
        Ok(Some(column))
    }

    /// The column that an expression reads.
    pub(crate) fn read_in_expression(&mut self, name: &[u8]) -> Result<usize, Error> {
        if name == MATCHED_TERMS && self.definition.is_some() {
            let known = self.loads.values().find(|load| matches!(load.source, Source::MatchedTerms)).map(|load| load.column);
            return Ok(known.unwrap_or_else(|| self.add_unnamed(Column::Hidden, Source::MatchedTerms)));
        }
        self.read(name)?.ok_or_else(|| Error::repeating("Property `", name, "` not loaded nor in pipeline"))
    }

    /// Reads the list of a SORTBY.
    pub(crate) fn sort_keys(&mut self, list: Args<'_>) -> Result<Vec<SortKey>, Error> {
        let mut keys: Vec<SortKey> = Vec::new();
        for word in list.iter() {
            match keys.last_mut() {
                _ if word.starts_with(b"@") => {
                    let unknown = || Error::repeating("Property `", bare(word), "` not loaded nor in schema");
                    keys.push(SortKey { column: self.read(bare(word))?.ok_or_else(unknown)?, is_descending: false });
                }
                Some(key) if word.eq_ignore_ascii_case(b"ASC") => key.is_descending = false,
                Some(key) if word.eq_ignore_ascii_case(b"DESC") => key.is_descending = true,
                _ => return Err(Error::repeating("MISSING ASC or DESC after sort field (", word, ")")),
            }
        }
        check_count(keys.len(), "sort keys").map(|()| keys)
    }

    /// Loads `source` as `name`, unless there is such a property.
    pub(crate) fn load(&mut self, source: &[u8], name: &[u8]) -> Result<(), Error> {
        if self.implicit.remove(name) {
            self.hide(name);
        }
        if let Some(definition) = self.definition.filter(|_| !self.by_name.contains_key(name)) {
            let column = self.add(name)?;
            self.loads.insert(column, Load { column, source: Source::new(definition, source), is_used: false });
        }
        Ok(())
    }

    pub(crate) fn load_all(&mut self) {
        self.loads_all = true;
    }

    /// The names of the properties, in the order of their columns.
    pub(crate) fn names(&mut self) -> Result<Vec<Text>, Error> {
        let names = self.columns.iter().filter_map(|column| if let Column::Named(name) = column { Some(name) } else { None });
        names.map(|name| self.copied.add(size_of::<Text>() + name.len()).map(|()| name.clone())).collect()
    }

    /// Ends the scope, and returns what its rows take from their documents.
    pub(crate) fn take_loads(&mut self) -> Vec<Load> {
        if self.loads_all {
            let first = std::mem::take(&mut self.implicit);
            for name in &first {
                let field = self.definition.and_then(|definition| definition.field(name));
                if field.is_some_and(|(_, field)| field.identifier.path.is_none() && field.identifier.text == field.name) {
                    self.hide(name);
                }
            }
            self.add_unnamed(Column::AllFields, Source::AllFields { first, except: self.by_name.keys().cloned().collect() });
        }
        std::mem::take(&mut self.loads).into_values().collect()
    }

    fn hide(&mut self, name: &[u8]) {
        if let Some(column) = self.by_name.remove(name) {
            self.columns[column] = Column::Hidden;
        }
    }

    fn add_unnamed(&mut self, shown: Column, source: Source) -> usize {
        let column = self.columns.len();
        self.loads.insert(column, Load { column, source, is_used: matches!(shown, Column::Hidden) });
        self.columns.push(shown);
        column
    }

    fn used(&mut self, name: &[u8]) -> Option<usize> {
        let column = *self.by_name.get(name)?;
        self.loads.entry(column).and_modify(|load| load.is_used = true);
        Some(column)
    }
}
