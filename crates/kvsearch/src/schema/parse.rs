//! Reads a definition from the arguments of FT.CREATE, and fields from those of FT.ALTER.
//!
//! A field's options have Redis's order: those of its type, then SORTABLE and NOINDEX. Any other word starts the next field.

use super::definition::{Definition, Source};
use super::field::{CoordinateSystem, Field, FieldKind, TagOptions, TextOptions};
use super::filter::Filter;
use super::language::Language;
use crate::arguments::{Arguments, BadArgument};
use crate::text::fold;
use crate::vector::VectorOptions;
use kvshard::Error;
use std::sync::Arc;

/// More indexed TEXT fields than these imply MAXTEXTFIELDS.
const NARROW_TEXT_FIELDS_MAX: usize = 32;

pub(crate) const TEMPORARY_UNSUPPORTED: Error = Error::Text("TEMPORARY is not supported");

impl Definition {
    /// Reads all that follows the name in FT.CREATE.
    pub fn parse(name: &[u8], arguments: &mut Arguments<'_>) -> Result<Definition, Error> {
        let mut definition = Definition::new(name);
        let mut special_fields = [None; 3];
        while !arguments.accept("SCHEMA") {
            let word = arguments.word().map_err(|_| Error::Text("No schema found"))?;
            let option = String::from_utf8_lossy(word).to_ascii_uppercase();
            match ["LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"].iter().position(|known| *known == option) {
                Some(at) => special_fields[at] = Some(arguments.word().map_err(|bad| bad.of(&option))?),
                None if definition.parse_option(&option, arguments)? => {}
                None => return Err(Error::repeating("Unknown argument `", word, "`")),
            }
        }
        [definition.language_field, definition.score_field, definition.payload_field] =
            special_fields.map(|text| text.map(|text| definition.identifier(text)));
        if arguments.is_empty() {
            return Err(Error::Text("Fields arguments are missing"));
        }
        for field in definition.parse_fields(arguments)? {
            definition.add_field(field)?;
        }
        definition.options.max_text_fields |= definition.is_wide();
        Ok(definition)
    }

    /// Whether the fields need MAXTEXTFIELDS.
    pub fn is_wide(&self) -> bool {
        !self.options.no_fields && self.text_fields() > NARROW_TEXT_FIELDS_MAX
    }

    /// Reads the remaining arguments as fields, and stops at the first that no schema has room for.
    pub fn parse_fields(&self, arguments: &mut Arguments<'_>) -> Result<Vec<Field>, Error> {
        let next = || arguments.word().ok().map(|identifier| self.parse_field(identifier, arguments));
        std::iter::from_fn(next).take(super::field::FIELDS_MAX + 1).collect()
    }

    /// Returns whether `option` is known.
    fn parse_option(&mut self, option: &str, arguments: &mut Arguments<'_>) -> Result<bool, Error> {
        let bad = |bad: BadArgument| bad.of(option);
        match option {
            "ON" => self.source = Source::parse(arguments.word().map_err(bad)?)?,
            "PREFIX" => self.set_prefixes(arguments.counted().map_err(bad)?.iter().map(Box::from).collect()),
            "FILTER" => self.filter = Some(Filter::parse(arguments.word().map_err(bad)?)?),
            "LANGUAGE" => self.language = Language::parse(arguments.word().map_err(bad)?, Error::Text("Invalid language"))?,
            "SCORE" => self.set_score(arguments.double().unwrap_or(f64::NAN))?,
            "STOPWORDS" => {
                self.stop_words =
                    Some(Arc::new(arguments.counted().map_err(bad)?.iter().map(|word| fold(word).into()).collect()));
            }
            "MAXTEXTFIELDS" => self.options.max_text_fields = true,
            "NOOFFSETS" => (self.options.no_offsets, self.options.no_highlights) = (true, true),
            "NOHL" => self.options.no_highlights = true,
            "NOFIELDS" => self.options.no_fields = true,
            "NOFREQS" => self.options.no_frequencies = true,
            "SKIPINITIALSCAN" => self.options.skip_initial_scan = true,
            "INDEXALL" if arguments.accept("ENABLE") => self.options.index_all = true,
            "INDEXALL" if arguments.accept("DISABLE") => self.options.index_all = false,
            "INDEXALL" => return Err(Error::Text("Invalid argument for `INDEXALL`, use ENABLE/DISABLE")),
            // Asks for a backfill in the background, which every index has.
            "ASYNC" => {}
            "TEMPORARY" => return Err(TEMPORARY_UNSUPPORTED),
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn parse_field(&self, identifier: &[u8], arguments: &mut Arguments<'_>) -> Result<Field, Error> {
        let name = if arguments.accept("AS") { required(arguments, "AS")? } else { identifier };
        let mut field = Field::new(self.identifier(identifier), name, self.parse_kind(name, arguments)?);
        while parse_option_of_kind(&mut field, arguments)? {}
        while !matches!(field.kind, FieldKind::Vector(_)) {
            if arguments.accept("SORTABLE") {
                let has_no_other_form =
                    matches!(field.kind, FieldKind::Numeric | FieldKind::Tag(TagOptions { case_sensitive: true, .. }));
                field.sortable = true;
                field.unnormalized |= arguments.accept("UNF") || has_no_other_form || self.source == Source::Json;
            } else if arguments.accept("NOINDEX") {
                field.no_index = true;
            } else {
                break;
            }
        }
        Ok(field)
    }

    fn parse_kind(&self, name: &[u8], arguments: &mut Arguments<'_>) -> Result<FieldKind, Error> {
        let word = arguments.word().map_err(|_| Error::repeating("Field `", name, "` does not have a type"))?;
        Ok(match &word.to_ascii_uppercase()[..] {
            b"TEXT" => FieldKind::Text(TextOptions { weight: 1.0, no_stem: false, phonetic: false }),
            b"TAG" => {
                FieldKind::Tag(TagOptions { separator: (self.source == Source::Hash).then_some(b','), case_sensitive: false })
            }
            b"NUMERIC" => FieldKind::Numeric,
            b"GEO" => FieldKind::Geo,
            b"GEOSHAPE" if arguments.accept("FLAT") => FieldKind::GeoShape(CoordinateSystem::Flat),
            b"GEOSHAPE" => {
                arguments.accept("SPHERICAL");
                FieldKind::GeoShape(CoordinateSystem::Spherical)
            }
            b"VECTOR" => {
                let (options, used) = VectorOptions::parse(arguments.rest())?;
                *arguments = Arguments::new(arguments.rest().from(used));
                FieldKind::Vector(options)
            }
            _ => return Err(Error::repeating("Invalid field type for field `", name, "`")),
        })
    }
}

/// Returns whether the next argument was such an option.
fn parse_option_of_kind(field: &mut Field, arguments: &mut Arguments<'_>) -> Result<bool, Error> {
    match &mut field.kind {
        FieldKind::Text(text) if arguments.accept("NOSTEM") => text.no_stem = true,
        FieldKind::Text(text) if arguments.accept("WEIGHT") => {
            text.weight = arguments.double().map_err(|bad| bad.of("weight"))?
        }
        FieldKind::Text(text) if arguments.accept("PHONETIC") => match required(arguments, "PHONETIC")? {
            b"dm:en" | b"dm:fr" | b"dm:pt" | b"dm:es" => text.phonetic = true,
            _ => {
                return Err(Error::Text(
                    "Matcher Format: <2 chars algorithm>:<2 chars language>. Support algorithms: double metaphone (dm). \
                     Supported languages: English (en), French (fr), Portuguese (pt) and Spanish (es)",
                ));
            }
        },
        FieldKind::Tag(tag) if arguments.accept("CASESENSITIVE") => tag.case_sensitive = true,
        FieldKind::Tag(tag) if arguments.accept("SEPARATOR") => {
            tag.separator = parse_separator(required(arguments, "SEPARATOR")?)?
        }
        FieldKind::Text(_) | FieldKind::Tag(_) if arguments.accept("WITHSUFFIXTRIE") => field.with_suffix_trie = true,
        FieldKind::Text(_) | FieldKind::Tag(_) if arguments.accept("INDEXEMPTY") => field.index_empty = true,
        _ if arguments.accept("INDEXMISSING") => field.index_missing = true,
        _ => return Ok(false),
    }
    Ok(true)
}

/// NUL stands for no separator.
pub(crate) fn parse_separator(word: &[u8]) -> Result<Option<u8>, Error> {
    match *word {
        [byte] => Ok(Some(byte).filter(|byte| *byte != 0)),
        _ => Err(Error::repeating("Tag separator must be a single character. Got `", word, "`")),
    }
}

fn required<'a>(arguments: &mut Arguments<'a>, option: &str) -> Result<&'a [u8], Error> {
    arguments.word().map_err(|_| Error::Owned(format!("{option} requires an argument")))
}
