//! Reads well-known text: `POINT(x y)` and `POLYGON((x y, x y, …), …)`.

use super::{Point, ShapeError};
use crate::schema::CoordinateSystem;

/// The points of all rings of a polygon together.
pub(crate) const POINTS_MAX: usize = 100_000;
/// Products of two differences of coordinates stay finite.
const COORDINATE_MAX: f64 = 1e150;

const SYNTAX: ShapeError = "invalid well-known text";

pub(crate) enum Geometry {
    Point(Point),
    /// The shell and then the holes. No ring is empty.
    Polygon(Vec<Vec<Point>>),
}

pub(crate) fn parse(text: &[u8], system: CoordinateSystem) -> Result<Geometry, ShapeError> {
    let mut parser = Parser { rest: text, system, points: 0 };
    let geometry = match parser.word() {
        word if word.eq_ignore_ascii_case(b"POINT") => match parser.list(Parser::point)?[..] {
            [point] => Geometry::Point(point),
            _ => return Err(SYNTAX),
        },
        word if word.eq_ignore_ascii_case(b"POLYGON") => Geometry::Polygon(parser.list(|parser| parser.list(Parser::point))?),
        _ => return Err("unknown geometry type"),
    };
    if parser.rest.trim_ascii().is_empty() { Ok(geometry) } else { Err(SYNTAX) }
}

struct Parser<'a> {
    rest: &'a [u8],
    system: CoordinateSystem,
    points: usize,
}

impl<'a> Parser<'a> {
    /// One or more items in parentheses, with commas between them.
    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T, ShapeError>) -> Result<Vec<T>, ShapeError> {
        if !self.skip(b'(') {
            return Err(SYNTAX);
        }
        let mut items = vec![item(self)?];
        while self.skip(b',') {
            items.push(item(self)?);
        }
        if self.skip(b')') { Ok(items) } else { Err(SYNTAX) }
    }

    fn point(&mut self) -> Result<Point, ShapeError> {
        self.points += 1;
        if self.points > POINTS_MAX {
            return Err("a shape has at most 100000 points");
        }
        let (x, y) = (self.coordinate()?, self.coordinate()?);
        match self.system {
            CoordinateSystem::Spherical if y.abs() > 90.0 => Err("a latitude must be between -90 and 90"),
            CoordinateSystem::Spherical if x.abs() > 180.0 => Ok(Point { x: (x + 180.0).rem_euclid(360.0) - 180.0, y }),
            _ => Ok(Point { x, y }),
        }
    }

    fn coordinate(&mut self) -> Result<f64, ShapeError> {
        let number: f64 = str::from_utf8(self.word()).ok().and_then(|word| word.parse().ok()).ok_or(SYNTAX)?;
        if number.abs() <= COORDINATE_MAX { Ok(number) } else { Err("a coordinate is out of range") }
    }

    fn word(&mut self) -> &'a [u8] {
        let rest = self.rest.trim_ascii_start();
        let end = rest.iter().position(|byte| byte.is_ascii_whitespace() || b"(),".contains(byte)).unwrap_or(rest.len());
        self.rest = &rest[end..];
        &rest[..end]
    }

    fn skip(&mut self, sign: u8) -> bool {
        self.rest.trim_ascii_start().strip_prefix(&[sign]).inspect(|rest| self.rest = rest).is_some()
    }
}
