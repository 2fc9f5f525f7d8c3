//! The forms in which a reply holds a JSON value.

use crate::error::Error;
use crate::reply::Reply;
use kvjson::{Node, Number, View};
use std::convert::Infallible;

/// The option FORMAT, which needs RESP3.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Text,
    /// EXPAND1: strings and containers are JSON text, and other values are RESP.
    Scalars,
    /// EXPAND: all is RESP.
    Expanded,
}

impl Format {
    /// `text` is the command's word for [`Format::Text`].
    pub(crate) fn parse(word: &[u8], text: &str, r: &Reply<'_>) -> Result<Format, Error> {
        match word {
            _ if !r.resp3 => Err(Error::Text("ERR FORMAT argument is not supported on RESP2")),
            b"EXPAND" => Ok(Format::Expanded),
            b"EXPAND1" => Ok(Format::Scalars),
            _ if word == text.as_bytes() => Ok(Format::Text),
            _ => Err(Error::Text("ERR wrong reply format")),
        }
    }

    pub(crate) fn write(self, node: Node<'_>, r: &mut Reply<'_>) {
        match (self, node.view()) {
            (Format::Text, _) | (Format::Scalars, View::Str(_) | View::Array(_) | View::Object(_)) => {
                write_text(r, |out| node.write(out))
            }
            (_, View::Bool(value)) => r.boolean(value),
            (_, View::Array(array)) => {
                r.array(array.len());
                array.iter().for_each(|element| self.write(element, r));
            }
            (_, View::Object(object)) => {
                r.map(object.len());
                for (name, value) in object.iter() {
                    r.bulk(name);
                    self.write(value, r);
                }
            }
            _ => write_resp(node, r),
        }
    }
}

/// The form of JSON.RESP.
pub(crate) fn write_resp(node: Node<'_>, r: &mut Reply<'_>) {
    match node.view() {
        View::Bool(value) => r.simple(if value { "true" } else { "false" }),
        View::Str(string) => r.bulk(string),
        View::Array(array) => {
            r.array(1 + array.len());
            r.simple("[");
            array.iter().for_each(|element| write_resp(element, r));
        }
        View::Object(object) => {
            r.array(1 + 2 * object.len());
            r.simple("{");
            for (name, value) in object.iter() {
                r.bulk(name);
                write_resp(value, r);
            }
        }
        other => write_or_null(other.as_number(), r, write_number),
    }
}

pub(crate) fn write_text(r: &mut Reply<'_>, write: impl FnOnce(&mut Vec<u8>)) {
    let Ok(()) = r.bulk_with::<Infallible>(|out| {
        write(out);
        Ok(())
    });
}

pub(crate) fn write_number(number: Number, r: &mut Reply<'_>) {
    if let Number::Int(int) = number { r.integer(int) } else { r.double(number.to_f64()) }
}

pub(crate) fn write_count(count: usize, r: &mut Reply<'_>) {
    r.integer(count as i64);
}

pub(crate) fn write_or_null<T>(result: Option<T>, r: &mut Reply<'_>, write: impl Fn(T, &mut Reply<'_>)) {
    if let Some(result) = result { write(result, r) } else { r.null() }
}

/// An array with a result or a null for each match.
pub(crate) fn write_each<T>(
    results: impl ExactSizeIterator<Item = Option<T>>,
    r: &mut Reply<'_>,
    write: impl Fn(T, &mut Reply<'_>),
) {
    r.array(results.len());
    results.for_each(|result| write_or_null(result, r, &write));
}
