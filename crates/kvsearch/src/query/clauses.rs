//! The clauses that contain no further expression: tags, numbers, circles, shapes, vectors and attributes.

use super::builder::{Builder, NO_EMPTY};
use super::lexer::{Class, Token, Tokens, unescape};
use super::tree::{Bound, Circle, Kind, NodeId, Source, TagList, Target, VectorClause};
use crate::schema::FieldKind;
use crate::shape::{Relation, Shape};
use crate::vector::{Element, VectorOptions, VectorQuery};
use kvshard::Error;
use kvshard::family::geo::geohash::Position;
use kvshard::number::{parse_f64, parse_i64};

/// The tokens that give a value.
pub(crate) const VALUES: &[Class] = &[Class::Word, Class::Number, Class::Parameter];
const NUMBERS: &[Class] = &[Class::Number, Class::Parameter];
const UNITS: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];

type Attribute<'a> = (&'a [u8], &'a [u8]);

impl<'a> Builder<'a> {
    /// What follows `@field:{`.
    pub(crate) fn tags(&mut self, name: Token<'a>, tokens: &mut Tokens<'a>) -> Result<Kind, Error> {
        let field = self.field(name, "TAG")?;
        let keeps_case =
            field.is_some_and(|at| matches!(self.definition.fields[at].kind, FieldKind::Tag(tag) if tag.case_sensitive));
        let mut targets = vec![self.tag(tokens, keeps_case)?];
        while tokens.accept(b'|') {
            targets.push(self.tag(tokens, keeps_case)?);
        }
        tokens.require(b'}')?;
        let Some(field) = field else { return Ok(Kind::Nothing) };
        let first = self.query.lookups.len();
        let mut list = TagList { field, lookups: first..first + targets.len(), terms: Vec::new(), patterns: Vec::new() };
        for target in targets {
            let part = match &target {
                Target::Term(tag) if tag.is_empty() && !self.definition.fields[field].index_empty => return Err(NO_EMPTY),
                Target::Term(_) => &mut list.terms,
                Target::Pattern(_) => &mut list.patterns,
            };
            part.push(self.lookup(Source::Tag { field }, target)?);
        }
        list.terms.sort_by_key(|&lookup| self.query.lookups[lookup].target.text());
        Ok(Kind::Tags(Box::new(list)))
    }

    /// What follows `@field:[`.
    pub(crate) fn bracket(&mut self, name: Token<'a>, tokens: &mut Tokens<'a>) -> Result<Kind, Error> {
        let has_parameters = self.options.dialect > 1;
        let kind = if has_parameters && tokens.accept_keyword("VECTOR_RANGE") {
            let radius = self.bound(tokens, "Invalid numeric value")?.value;
            let clause = self.vector_clause(name, tokens, |options, blob| VectorQuery::range(options, radius, blob))?;
            let range = &mut self.query.vectors[clause];
            let kind = &self.definition.fields[range.field].kind;
            let is_double = matches!(kind, FieldKind::Vector(options) if options.element == Element::Float64);
            (range.radius, range.distance_max) = (radius, Some(if is_double { radius } else { f64::from(radius as f32) }));
            Kind::VectorRange { clause }
        } else if let Some(relation) =
            Relation::parse(tokens.peek().text).filter(|_| has_parameters && tokens.peek().is(&[Class::Word]))
        {
            tokens.take();
            self.shape(name, relation, tokens.one_of(&[Class::Parameter])?)?
        } else {
            let min = self.bound(tokens, "Bad lower range")?;
            let is_single = has_parameters && !min.is_exclusive && tokens.peek().class == Class::Sign(b']');
            let max = if is_single { min } else { self.bound(tokens, "Bad upper range")? };
            if tokens.peek().is(NUMBERS) {
                let radius = self.bound(tokens, "Invalid numeric value")?.value;
                let unit = self.value(tokens.one_of(VALUES)?)?;
                self.circle(name, [min.value, max.value, radius], unit)?
            } else {
                self.range(name, min, max)?
            }
        };
        tokens.require(b']').map(|()| kind)
    }

    /// What follows the field in `@field>=1`.
    pub(crate) fn comparison(&mut self, name: Token<'a>, tokens: &mut Tokens<'a>) -> Result<Kind, Error> {
        let operator = tokens.take().text;
        if tokens.peek().class == Class::Sign(b'(') {
            return Err(tokens.syntax_error());
        }
        let bound = Bound { is_exclusive: operator.len() == 1, ..self.bound(tokens, "Invalid numeric value")? };
        match operator[0] {
            b'<' => self.range(name, Bound::inclusive(f64::NEG_INFINITY), bound),
            b'>' => self.range(name, bound, Bound::inclusive(f64::INFINITY)),
            b'=' => self.range(name, bound, bound),
            _ => self.range(name, bound, bound).map(|equal| Kind::Not(self.push(equal))),
        }
    }

    /// What follows `ismissing`.
    pub(crate) fn missing(&mut self, tokens: &mut Tokens<'a>) -> Result<Kind, Error> {
        tokens.require(b'(')?;
        let name = tokens.one_of(&[Class::Field])?;
        let (at, field) = self.definition.field(&unescape(name.text)).ok_or_else(|| name.error("Unknown field"))?;
        if !field.index_missing {
            return Err(name.error("'ismissing' requires defining the field with 'INDEXMISSING'"));
        }
        tokens.require(b')').map(|()| Kind::Missing { field: at })
    }

    /// What follows `=>[`.
    pub(crate) fn nearest(&mut self, tokens: &mut Tokens<'a>) -> Result<(), Error> {
        if !tokens.accept_keyword("KNN") {
            return Err(tokens.syntax_error());
        }
        let count = tokens.one_of(NUMBERS)?;
        let k = parse_i64(self.value(count)?).and_then(|k| usize::try_from(k).ok()).ok_or_else(|| count.error("Syntax error"))?;
        let name = tokens.one_of(&[Class::Field])?;
        let clause = self.vector_clause(name, tokens, |options, blob| VectorQuery::knn(options, k, blob))?;
        while !tokens.accept(b']') {
            let name = if tokens.accept_keyword("AS") { b"yield_distance_as" } else { tokens.one_of(&[Class::Word])?.text };
            let value = self.value(tokens.one_of(VALUES)?)?;
            self.set_vector_attribute(clause, (name, value))?;
        }
        self.attributes(tokens)?.into_iter().try_for_each(|attribute| self.set_vector_attribute(clause, attribute))?;
        self.query.vectors[clause].yields.get_or_insert_with(|| [b"__", &unescape(name.text)[..], b"_score"].concat());
        self.query.nearest = Some(k);
        Ok(())
    }

    /// Reads any number of `=>{$name: value; ...}`.
    pub(crate) fn attributes(&mut self, tokens: &mut Tokens<'a>) -> Result<Vec<Attribute<'a>>, Error> {
        let mut attributes = Vec::new();
        while tokens.accept_arrow(b'{') {
            while !tokens.accept(b'}') {
                let name = tokens.one_of(&[Class::Parameter])?.text;
                tokens.require(b':')?;
                let value = if tokens.peek().is(&[Class::Quoted]) { tokens.take() } else { tokens.one_of(VALUES)? };
                attributes.push((name, self.value(value)?));
                if tokens.peek().class != Class::Sign(b'}') {
                    tokens.require(b';')?;
                }
            }
        }
        Ok(attributes)
    }

    /// The node's words are those from `first_word` on.
    pub(crate) fn set_attributes(&mut self, node: NodeId, first_word: usize, attributes: &[Attribute<'a>]) -> Result<(), Error> {
        let mut phonetic = None;
        for &(name, value) in attributes {
            let invalid = || Error::repeating("Invalid value (", value, &format!(") for `{}`", name.escape_ascii()));
            let boolean = || match &value.to_ascii_lowercase()[..] {
                b"true" | b"1" => Ok(true),
                b"false" | b"0" => Ok(false),
                _ => Err(invalid()),
            };
            let slop = || parse_i64(value).filter(|&slop| slop >= -1).map(|slop| u32::try_from(slop).ok()).ok_or_else(invalid);
            let node = &mut self.query.nodes[node];
            match (&name.to_ascii_lowercase()[..], &mut node.kind) {
                (b"weight", _) => {
                    node.weight = parse_f64(value).filter(|weight| (0.0..f64::INFINITY).contains(weight)).ok_or_else(invalid)?
                }
                (b"slop", Kind::And(_, proximity)) => proximity.get_or_insert_default().slop = slop()?,
                (b"inorder", Kind::And(_, proximity)) => proximity.get_or_insert_default().is_in_order = boolean()?,
                (b"slop", _) => _ = slop()?,
                (b"inorder", _) => _ = boolean()?,
                (b"phonetic", _) => phonetic = Some(boolean()?),
                (_, &mut Kind::VectorRange { clause }) => self.set_vector_attribute(clause, (name, value))?,
                _ => return Err(Error::repeating("Invalid attribute ", name, "")),
            }
        }
        if phonetic.is_some() {
            self.words[first_word..].iter_mut().for_each(|(_, own)| *own = own.or(phonetic));
        }
        Ok(())
    }

    /// The clauses of the options INKEYS, FILTER and GEOFILTER.
    pub(crate) fn option_clauses(&mut self) -> Result<Vec<Kind>, Error> {
        let name = |text| Token { class: Class::Field, text, stars: (false, false), offset: 0 };
        let mut kinds = Vec::new();
        if let Some(mut keys) = self.options.in_keys.clone() {
            self.count_bytes(keys.iter().map(|key| key.len() + size_of_val(key)).sum())?;
            keys.sort_unstable();
            kinds.push(Kind::Keys(keys));
        }
        for [field, min, max] in &self.options.numeric_filters {
            self.count_costly_clause()?;
            kinds.push(self.range(name(field), parse_bound(min, "Bad lower range")?, parse_bound(max, "Bad upper range")?)?);
        }
        for [field, longitude, latitude, radius, unit] in &self.options.geo_filters {
            self.count_costly_clause()?;
            let number = |text| parse_bound(text, "Bad arguments for GEOFILTER").map(|bound| bound.value);
            kinds.push(self.circle(name(field), [number(longitude)?, number(latitude)?, number(radius)?], unit)?);
        }
        Ok(kinds)
    }

    /// A pattern, or words that are joined by single spaces.
    fn tag(&mut self, tokens: &mut Tokens<'a>, keeps_case: bool) -> Result<Target, Error> {
        let class = tokens.peek().class;
        if !VALUES.contains(&class) && !matches!(class, Class::Quoted | Class::Wildcard) {
            return Err(tokens.syntax_error());
        }
        let mut target = self.target(tokens.take(), keeps_case)?;
        while let Target::Term(tag) = &mut target
            && tokens.peek().is(VALUES)
        {
            tag.push(b' ');
            tag.extend(self.target(tokens.take(), keeps_case)?.text());
        }
        Ok(target)
    }

    fn bound(&mut self, tokens: &mut Tokens<'a>, complaint: &str) -> Result<Bound, Error> {
        let (is_exclusive, is_negative) = (tokens.accept(b'('), tokens.accept(b'-'));
        let bound = parse_bound(self.value(tokens.one_of(NUMBERS)?)?, complaint)?;
        Ok(Bound {
            value: if is_negative { -bound.value } else { bound.value },
            is_exclusive: is_exclusive || bound.is_exclusive,
        })
    }

    fn range(&self, name: Token<'_>, min: Bound, max: Bound) -> Result<Kind, Error> {
        let Some(field) = self.field(name, "NUMERIC")? else { return Ok(Kind::Nothing) };
        if min.value > max.value {
            let range = format!(":[{:.6} {:.6}]", min.value, max.value);
            return Err(Error::repeating("Invalid numeric range (min > max): @", name.text, &range));
        }
        Ok(Kind::Numeric { field, min, max })
    }

    fn circle(&self, name: Token<'_>, [longitude, latitude, radius]: [f64; 3], unit: &[u8]) -> Result<Kind, Error> {
        let field = self.field(name, "GEO")?;
        let unit = UNITS.into_iter().find(|(known, _)| unit.eq_ignore_ascii_case(known.as_bytes()));
        let (unit, unit_metres) = unit.ok_or(Error::Text("Invalid GeoFilter unit"))?;
        if longitude.abs() > 180.0 || latitude.abs() > 90.0 {
            return Err(Error::Text("Invalid GeoFilter lat/lon"));
        }
        if radius <= 0.0 {
            return Err(Error::Text("Invalid GeoFilter radius"));
        }
        let circle = Box::new(Circle { center: Position { longitude, latitude }, radius, unit, unit_metres });
        Ok(field.map_or(Kind::Nothing, |field| Kind::Geo { field, circle }))
    }

    fn shape(&mut self, name: Token<'a>, relation: Relation, parameter: Token<'a>) -> Result<Kind, Error> {
        self.count_costly_clause()?;
        let field = self.field(name, "GEOSHAPE")?.map(|at| (at, &self.definition.fields[at].kind));
        let Some((field, &FieldKind::GeoShape(system))) = field else { return Ok(Kind::Nothing) };
        let shape = Shape::parse(self.value(parameter)?, system);
        let shape = shape.map_err(|reason| Error::Owned(format!("Error querying geoshape index: {reason}")))?;
        Ok(Kind::Shape { field, relation, shape: Box::new(shape) })
    }

    /// Reads the vector's parameter, and returns the position of the new clause.
    fn vector_clause(
        &mut self,
        name: Token<'a>,
        tokens: &mut Tokens<'a>,
        make: impl FnOnce(&VectorOptions, &[u8]) -> Result<VectorQuery, Error>,
    ) -> Result<usize, Error> {
        self.count_costly_clause()?;
        let field = self.field(name, "VECTOR")?.map(|at| (at, &self.definition.fields[at].kind));
        let Some((field, FieldKind::Vector(options))) = field else { return Err(name.error("Expected a VECTOR field")) };
        let parameter = tokens.one_of(&[Class::Parameter])?;
        let (query, parameter) = (make(options, self.value(parameter)?)?, parameter.text.to_vec());
        self.query.vectors.push(VectorClause {
            field,
            query,
            yields: None,
            distance_max: None,
            radius: 0.0,
            parameter,
            attributes: Vec::new(),
        });
        Ok(self.query.vectors.len() - 1)
    }

    fn set_vector_attribute(&mut self, clause: usize, (name, value): Attribute<'_>) -> Result<(), Error> {
        if !name.eq_ignore_ascii_case(b"yield_distance_as") {
            self.query.vectors[clause].attributes.extend([b", ", name, b" = ", value].concat());
            return self.query.vectors[clause].query.set_attribute(name, value);
        }
        let value = unescape(value);
        if let Some(first) = &self.query.vectors[clause].yields {
            let both = [first, &b" and "[..], &value].concat();
            return Err(Error::repeating("Distance field was specified twice for vector query: ", &both, ""));
        }
        if self.definition.field(&value).is_some() {
            return Err(Error::repeating("Property `", &value, "` already exists in schema"));
        }
        if self.query.distance_names().any(|other| other == value) {
            return Err(Error::repeating("Property `", &value, "` specified more than once"));
        }
        self.query.vectors[clause].yields = Some(value);
        Ok(())
    }
}

fn parse_bound(text: &[u8], complaint: &str) -> Result<Bound, Error> {
    let value = parse_f64(text.strip_prefix(b"(").unwrap_or(text))
        .ok_or_else(|| Error::repeating(&format!("{complaint}: "), text, ""))?;
    Ok(Bound { value, is_exclusive: text.starts_with(b"(") })
}
