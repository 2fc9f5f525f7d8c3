//! Reads and checks a document's values for a field, before the index changes.

use crate::document::Document;
use crate::schema::{Field, FieldKind};
use crate::shape::Shape;
use crate::vector::VectorOptions;
use kvjson::{Node, View};
use kvshard::family::geo::geohash::Position;
use kvshard::number::parse_f64;
use smallvec::SmallVec;
use std::borrow::Cow;

pub(crate) enum Content<'a> {
    /// The document lacks the field.
    Missing,
    /// TEXT and TAG. Without elements also JSON's null and an empty array, for any field.
    Strings(SmallVec<Cow<'a, [u8]>, 1>),
    /// NUMERIC, and GEO as geohashes.
    Numbers(SmallVec<f64, 2>),
    Shape(Box<Shape>),
    /// One or more vectors, back to back.
    Vectors(Cow<'a, [u8]>),
}

/// How much of a bad value an indexing failure repeats.
const SHOWN_BYTES_MAX: usize = 256;

impl<'a> Content<'a> {
    /// The error is the indexing failure that FT.INFO shows.
    pub(crate) fn read(document: Document<'a>, field: &Field) -> Result<Self, String> {
        let (Document::Json(root), Some(path)) = (document, &field.identifier.path) else {
            return document.first(&field.identifier).map_or(Ok(Content::Missing), |text| from_text(text, &field.kind));
        };
        let nodes = path.select(root).map_err(|error| error.to_string())?;
        match (nodes.first().map(|node| node.view()), &field.kind) {
            (None, _) => Ok(Content::Missing),
            (Some(View::Null), _) if nodes.len() == 1 => Ok(Content::Strings(SmallVec::new())),
            (Some(View::Array(array)), kind) if nodes.len() == 1 => from_nodes(array.iter(), kind),
            (Some(View::Str(text)), FieldKind::GeoShape(_)) if nodes.len() == 1 => from_text(text.into(), &field.kind),
            (_, kind) => from_nodes(nodes.iter().copied(), kind),
        }
    }

    pub(crate) fn strings(&self) -> &[Cow<'a, [u8]>] {
        if let Content::Strings(strings) = self { strings } else { &[] }
    }

    pub(crate) fn numbers(&self) -> &[f64] {
        if let Content::Numbers(numbers) = self { numbers } else { &[] }
    }
}

fn from_text<'a>(text: Cow<'a, [u8]>, kind: &FieldKind) -> Result<Content<'a>, String> {
    Ok(match kind {
        FieldKind::Text(_) | FieldKind::Tag(_) => Content::Strings(SmallVec::from([text])),
        FieldKind::Numeric => {
            let shown = || String::from_utf8_lossy(&text[..text.len().min(SHOWN_BYTES_MAX)]);
            Content::Numbers(SmallVec::from([parse_f64(&text).ok_or_else(|| format!("Invalid numeric value: '{}'", shown()))?]))
        }
        FieldKind::Geo => Content::Numbers(SmallVec::from([geohash(&text)?])),
        FieldKind::GeoShape(system) => Content::Shape(Box::new(Shape::parse(&text, *system).map_err(|error| error.to_string())?)),
        FieldKind::Vector(options) => options.check_blob(&text).map(|()| Content::Vectors(text))?,
    })
}

fn from_nodes<'a>(nodes: impl Iterator<Item = Node<'a>>, kind: &FieldKind) -> Result<Content<'a>, String> {
    if let FieldKind::Vector(options) = kind {
        return vectors(nodes.map(|node| node.view()), options).map(|blobs| Content::Vectors(blobs.into()));
    }
    let (mut strings, mut numbers) = (SmallVec::new(), SmallVec::new());
    for view in nodes.map(|node| node.view()) {
        match (view, kind) {
            (View::Null, _) => {}
            (View::Str(text), FieldKind::Text(_) | FieldKind::Tag(_)) => strings.push(Cow::Borrowed(text)),
            (View::Bool(value), FieldKind::Tag(_)) => strings.push(Cow::Borrowed(if value { &b"true"[..] } else { b"false" })),
            (View::Str(text), FieldKind::Geo) => numbers.push(geohash(text)?),
            (view @ (View::Int(_) | View::Uint(_) | View::Float(_)), FieldKind::Numeric) => numbers.extend(view.as_f64()),
            (view, _) => return Err(wrong_type(view)),
        }
    }
    Ok(if numbers.is_empty() { Content::Strings(strings) } else { Content::Numbers(numbers) })
}

/// `views` are the numbers of one vector, or several vectors.
fn vectors<'a>(views: impl Iterator<Item = View<'a>>, options: &VectorOptions) -> Result<Vec<u8>, String> {
    let (mut views, mut blobs) = (views.peekable(), Vec::new());
    if views.peek().is_none_or(|view| view.as_f64().is_some()) {
        return append_vector(views, options, &mut blobs).map(|()| blobs);
    }
    for view in views {
        match view {
            View::Null => {}
            View::Array(array) => append_vector(array.iter().map(|node| node.view()), options, &mut blobs)?,
            view => return Err(wrong_type(view)),
        }
    }
    Ok(blobs)
}

fn append_vector<'a>(views: impl Iterator<Item = View<'a>>, options: &VectorOptions, blobs: &mut Vec<u8>) -> Result<(), String> {
    let mut wrong = None;
    let numbers = views.enumerate().map(|(at, view)| {
        view.as_f64().unwrap_or_else(|| {
            wrong.get_or_insert(at);
            0.0
        })
    });
    options.encode(numbers, blobs)?;
    wrong.map_or(Ok(()), |at| Err(format!("Invalid vector element at index {at}")))
}

fn wrong_type(view: View<'_>) -> String {
    let rule = match view {
        View::Str(_) => "String type can represent only TEXT, TAG, GEO or GEOMETRY field",
        View::Bool(_) => "Boolean type can be represent only TAG field",
        View::Object(_) => "Object type can represent only GEOMETRY field",
        View::Array(_) => "an array within an array cannot be indexed",
        _ => "Numeric type can represent only NUMERIC field",
    };
    format!("Invalid JSON type: {rule}")
}

/// Reads `longitude,latitude`. A space may stand for the comma.
fn geohash(text: &[u8]) -> Result<f64, String> {
    let mut parts = text.splitn(2, |byte| b", ".contains(byte)).map(|part| parse_f64(part.trim_ascii_start()));
    let (Some(Some(longitude)), Some(Some(latitude))) = (parts.next(), parts.next()) else {
        return Err("Invalid geo string".into());
    };
    let position = Position { longitude, latitude };
    if !position.is_valid() {
        return Err(format!("Invalid geo coordinates: {longitude:.6}, {latitude:.6}"));
    }
    Ok(position.score() as f64)
}
