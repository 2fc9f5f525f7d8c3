//! Finds a field in an element's attributes.
//!
//! Attributes are stored unchecked, and Redis's filters accept much that is no JSON. So this is no JSON parser: it skips the
//! fields before the wanted one, and ignores what follows.

use super::cursor::Cursor;
use super::operators::Value;
use std::borrow::Cow;

/// `None` if the field is missing or malformed, or holds an object.
pub(crate) fn field<'a>(json: &'a [u8], name: &[u8]) -> Option<Value<'a>> {
    let (mut cursor, mut separator) = (Cursor(json), "{");
    while cursor.eat(separator) && cursor.peek() == Some(b'"') {
        if cursor.quoted().filter(|_| cursor.eat(":"))? == name {
            return if cursor.eat("[") { list(&mut cursor) } else { scalar(&mut cursor) };
        }
        skip(&mut cursor)?;
        separator = ",";
    }
    None
}

fn skip(cursor: &mut Cursor<'_>) -> Option<()> {
    match cursor.peek()? {
        b'"' => cursor.quoted().map(drop),
        b'[' => skip_nested(cursor, b'[', b']'),
        b'{' => skip_nested(cursor, b'{', b'}'),
        first if is_of_number(first) => cursor.take_while(is_of_number).first().map(drop),
        _ => scalar(cursor).map(drop),
    }
}

fn skip_nested(cursor: &mut Cursor<'_>, open: u8, close: u8) -> Option<()> {
    let mut depth = 0;
    loop {
        match cursor.peek()? {
            b'"' => _ = cursor.quoted()?,
            byte => {
                depth = depth + usize::from(byte == open) - usize::from(byte == close);
                cursor.take(1);
            }
        }
        if depth == 0 {
            return Some(());
        }
    }
}

/// Reads on behind a `[`. Inner lists are left empty, as no operator looks into them.
fn list<'a>(cursor: &mut Cursor<'a>) -> Option<Value<'a>> {
    let (mut items, mut depth, mut is_first) = (Vec::new(), 1usize, true);
    loop {
        if !(is_first && cursor.peek() == Some(b']')) {
            let opens = cursor.eat("[");
            let item = if opens { Value::List(Vec::new()) } else { scalar(cursor)? };
            items.extend((depth == 1).then_some(item));
            if opens {
                (depth, is_first) = (depth + 1, true);
                continue;
            }
        }
        while cursor.eat("]") {
            depth -= 1;
            if depth == 0 {
                return Some(Value::List(items));
            }
        }
        cursor.eat(",").then_some(())?;
        is_first = false;
    }
}

fn scalar<'a>(cursor: &mut Cursor<'a>) -> Option<Value<'a>> {
    match cursor.peek()? {
        b'"' => Some(Value::Text(unescape(cursor.quoted()?))),
        b'0'..=b'9' | b'-' | b'+' => cursor.number(is_of_number).map(Value::Number),
        _ => match cursor.take_while(|byte| !matches!(byte, b',' | b']' | b'}' | b' ' | b'\t'..=b'\r')) {
            b"true" => Some(Value::Number(1.0)),
            b"false" => Some(Value::Number(0.0)),
            b"null" => Some(Value::Null),
            _ => None,
        },
    }
}

fn is_of_number(byte: u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E')
}

/// As in Redis, `\u0041` becomes `u0041`.
fn unescape(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return text.into();
    }
    let escaped = |byte| match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        other => other,
    };
    let mut bytes = text.iter().copied();
    std::iter::from_fn(|| bytes.next().and_then(|byte| if byte == b'\\' { bytes.next().map(escaped) } else { Some(byte) }))
        .collect()
}
