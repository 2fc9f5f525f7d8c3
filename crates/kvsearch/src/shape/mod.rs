//! The values of GEOSHAPE fields: points and polygons, in the plane or on the sphere, and the relations between them.
//!
//! The relations are those of the OGC's Simple Features: shapes that only touch intersect, a polygon is within itself, and a point
//! on a polygon's boundary is not within it.

mod edge;
mod polygon;
#[cfg(test)]
mod tests;
mod wkt;

pub use edge::{Bounds, Point};

use crate::schema::CoordinateSystem;
use polygon::{Location, Polygon, Work};

#[derive(Clone, Debug)]
pub enum Shape {
    Point(Point),
    Polygon(Box<Polygon>),
}

/// What a query asks of a document's shape.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Relation {
    Within,
    Contains,
    Intersects,
    Disjoint,
}

/// Why a shape cannot be read or compared: a sentence for the client.
pub type ShapeError = &'static str;

impl Shape {
    /// Reads well-known text.
    pub fn parse(text: &[u8], system: CoordinateSystem) -> Result<Shape, ShapeError> {
        Ok(match wkt::parse(text, system)? {
            wkt::Geometry::Point(point) => Shape::Point(point),
            wkt::Geometry::Polygon(rings) => Shape::Polygon(Box::new(Polygon::new(&rings, system)?)),
        })
    }

    /// Heap bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Shape::Point(_) => 0,
            Shape::Polygon(polygon) => polygon.bytes(),
        }
    }

    /// Shapes whose bounds do not overlap are disjoint.
    pub fn bounds(&self) -> Bounds {
        match self {
            Shape::Point(point) => Bounds::of(*point),
            Shape::Polygon(polygon) => polygon.bounds(),
        }
    }

    /// Whether this shape has the relation to `other`, and the estimated nanoseconds that the test took. Both shapes have the same
    /// coordinate system. Fails only at the limit of work.
    pub fn relates(&self, relation: Relation, other: &Shape) -> Result<(bool, usize), ShapeError> {
        let work = &mut Work::default();
        let holds = match relation {
            _ if !self.bounds().overlaps(&other.bounds()) => relation == Relation::Disjoint,
            Relation::Within => self.is_within(other, work)?,
            Relation::Contains => other.is_within(self, work)?,
            Relation::Intersects => self.intersects(other, work)?,
            Relation::Disjoint => !self.intersects(other, work)?,
        };
        Ok((holds, work.nanos()))
    }

    fn is_within(&self, other: &Shape, work: &mut Work) -> Result<bool, ShapeError> {
        match (self, other) {
            (Shape::Point(point), Shape::Point(other)) => Ok(point == other),
            (Shape::Point(point), Shape::Polygon(polygon)) => Ok(polygon.locate(*point, work)? == Location::Inside),
            (Shape::Polygon(_), Shape::Point(_)) => Ok(false),
            (Shape::Polygon(polygon), Shape::Polygon(other)) => polygon.is_within(other, work),
        }
    }

    fn intersects(&self, other: &Shape, work: &mut Work) -> Result<bool, ShapeError> {
        match (self, other) {
            (Shape::Point(point), Shape::Point(other)) => Ok(point == other),
            (Shape::Point(point), Shape::Polygon(polygon)) | (Shape::Polygon(polygon), Shape::Point(point)) => {
                Ok(polygon.locate(*point, work)? != Location::Outside)
            }
            (Shape::Polygon(polygon), Shape::Polygon(other)) => polygon.intersects(other, work),
        }
    }
}

impl Relation {
    const ALL: [Relation; 4] = [Relation::Within, Relation::Contains, Relation::Intersects, Relation::Disjoint];

    pub fn parse(word: &[u8]) -> Option<Relation> {
        Self::ALL.into_iter().find(|relation| word.eq_ignore_ascii_case(relation.name().as_bytes()))
    }

    pub fn name(self) -> &'static str {
        match self {
            Relation::Within => "WITHIN",
            Relation::Contains => "CONTAINS",
            Relation::Intersects => "INTERSECTS",
            Relation::Disjoint => "DISJOINT",
        }
    }
}
