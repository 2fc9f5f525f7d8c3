//! Points, bounding boxes and the edges of polygons.
//!
//! On the sphere `x` is the longitude and `y` the latitude, in degrees, and an edge is the shorter arc of a great circle. An arc
//! that crosses the antimeridian is split there. So in both systems an edge meets each vertical line at most once, or runs along it.

use crate::schema::CoordinateSystem::{self, Flat, Spherical};

/// A point is on a line if its distance can be a rounding error of this relative size. On the Earth that is 6 nanometres.
const TOLERANCE: f64 = 1e-15;

/// Ordered by `x` and then `y`, which is also the order of the points along any edge.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
pub struct Point {
    pub x: f64,
    pub y: f64,
}

/// A rectangle that includes its border.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Bounds {
    pub min: Point,
    pub max: Point,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Edge {
    /// The lesser end.
    pub west: Point,
    pub east: Point,
    /// 0 for the shell, more for a hole.
    pub ring: u32,
    system: CoordinateSystem,
}

/// What two edges have in common.
pub(crate) enum Contact {
    /// A point in the interior of both.
    Cross,
    /// An end of one of them.
    Touch(Point),
    /// The stretch between two points; the lesser comes first.
    Overlap(Point, Point),
}

impl Bounds {
    pub fn of(point: Point) -> Bounds {
        Bounds { min: point, max: point }
    }

    pub fn union(self, other: Bounds) -> Bounds {
        Bounds {
            min: Point { x: self.min.x.min(other.min.x), y: self.min.y.min(other.min.y) },
            max: Point { x: self.max.x.max(other.max.x), y: self.max.y.max(other.max.y) },
        }
    }

    pub fn overlaps(&self, other: &Bounds) -> bool {
        self.min.x <= other.max.x && other.min.x <= self.max.x && self.min.y <= other.max.y && other.min.y <= self.max.y
    }
}

impl Edge {
    /// The edges that lead from one point to another: none if these are equal, and two across the antimeridian.
    pub(crate) fn between(from: Point, to: Point, ring: u32, system: CoordinateSystem) -> impl Iterator<Item = Edge> {
        let (mut exit, mut entry) = (to, to);
        if system == Spherical && (from.x - to.x).abs() > 180.0 {
            let y = [from, to].iter().find(|end| end.x.abs() == 180.0).map(|end| end.y).unwrap_or_else(|| {
                let (a, b) = (unit(from), unit(to));
                degrees([0, 1, 2].map(|axis| a[axis] * b[1].abs() + b[axis] * a[1].abs())).y
            });
            (exit, entry) = (Point { x: 180f64.copysign(from.x), y }, Point { x: 180f64.copysign(to.x), y });
        }
        let ends = [(from, exit), (entry, to)].into_iter().filter(|(a, b)| a != b);
        ends.map(|(a, b)| if a < b { (a, b) } else { (b, a) }).map(move |(west, east)| Edge { west, east, ring, system })
    }

    pub(crate) fn bounds(&self) -> Bounds {
        let ends = Bounds::of(self.west).union(Bounds::of(self.east));
        if self.system == Flat || self.west.x == self.east.x {
            return ends;
        }
        // An arc that rises at one end and falls at the other reaches its circle's extreme latitude.
        let (a, b) = (unit(self.west), unit(self.east));
        let normal = cross(a, minus(b, a));
        let (first_slope, last_slope) = (cross(normal, a)[2], cross(normal, b)[2]);
        let y = normal[0].hypot(normal[1]).atan2(normal[2].abs()).to_degrees().copysign(first_slope);
        if first_slope * last_slope < 0.0 { ends.union(Bounds::of(Point { y, ..self.west })) } else { ends }
    }

    /// 1 if a point is to the left of the line from `west` to `east`, and so above it; -1 to the right; 0 on it.
    pub(crate) fn side(&self, point: Point) -> i8 {
        let (a, b) = (self.west, self.east);
        let (area, scale) = match self.system {
            Flat => {
                let (left, right) = ((b.x - a.x) * (point.y - a.y), (b.y - a.y) * (point.x - a.x));
                (left - right, left.abs() + right.abs())
            }
            Spherical => {
                let a = unit(a);
                let (along, toward) = (minus(unit(b), a), minus(unit(point), a));
                (dot(cross(along, toward), a), dot(along, along).sqrt() + dot(toward, toward).sqrt())
            }
        };
        i8::from(area > scale * TOLERANCE) - i8::from(area < -scale * TOLERANCE)
    }

    /// Whether a point of the edge's line is on the edge.
    pub(crate) fn spans(&self, point: Point) -> bool {
        self.west <= point && point <= self.east
    }

    pub(crate) fn contact(&self, other: &Edge) -> Option<Contact> {
        let ends = [(self, other.west), (self, other.east), (other, self.west), (other, self.east)];
        let sides = ends.map(|(edge, end)| edge.side(end));
        if sides == [1, -1, -1, 1] || sides == [-1, 1, 1, -1] {
            return Some(Contact::Cross);
        }
        let mut shared =
            ends.into_iter().zip(sides).filter_map(|((edge, end), side)| (side == 0 && edge.spans(end)).then_some(end));
        let first = shared.next()?;
        Some(match shared.find(|end| *end != first) {
            None => Contact::Touch(first),
            Some(second) if first < second => Contact::Overlap(first, second),
            Some(second) => Contact::Overlap(second, first),
        })
    }

    /// The point halfway between two points of the edge.
    pub(crate) fn midpoint(&self, a: Point, b: Point) -> Point {
        if self.system == Flat || a.x == b.x {
            return Point { x: a.x.midpoint(b.x), y: a.y.midpoint(b.y) };
        }
        let (a, b) = (unit(a), unit(b));
        degrees([0, 1, 2].map(|axis| a[axis] + b[axis]))
    }
}

/// The latitude of the pole that a ring on the sphere encloses, if the ring goes around the axis: the nearer pole's.
pub(crate) fn enclosed_pole(steps: impl Iterator<Item = (Point, Point)>) -> Option<f64> {
    let (mut turn, mut area) = (0.0, 0.0);
    for (from, to) in steps {
        let east = to.x - from.x;
        let east = if east.abs() > 180.0 { east - 360f64.copysign(east) } else { east };
        turn += east;
        area += east * (from.y + to.y);
    }
    (f64::abs(turn) > 180.0).then(|| 90f64.copysign(area * turn))
}

type Vector = [f64; 3];

fn unit(point: Point) -> Vector {
    let ((sin_x, cos_x), (sin_y, cos_y)) = (point.x.to_radians().sin_cos(), point.y.to_radians().sin_cos());
    [cos_x * cos_y, sin_x * cos_y, sin_y]
}

fn degrees([x, y, z]: Vector) -> Point {
    Point { x: y.atan2(x).to_degrees(), y: z.atan2(x.hypot(y)).to_degrees() }
}

fn minus(a: Vector, b: Vector) -> Vector {
    [a[0] - b[0], a[1] - b[1], a[2] - b[2]]
}

fn dot(a: Vector, b: Vector) -> f64 {
    a[0] * b[0] + a[1] * b[1] + a[2] * b[2]
}

fn cross(a: Vector, b: Vector) -> Vector {
    [a[1] * b[2] - a[2] * b[1], a[2] * b[0] - a[0] * b[2], a[0] * b[1] - a[1] * b[0]]
}
