//! Polygons with holes: their validity, the location of a point, and the relations between two of them.
//!
//! A binary tree of bounding boxes over the edges finds those near a point or an edge. Neighbours in a ring are near each other, so
//! the tree needs no sorting, and polygons of N edges are compared in about N log N steps. Many long edges side by side take N²
//! steps, up to [`WORK_NANOS_MAX`].

use super::ShapeError;
use super::edge::{Bounds, Contact, Edge, Point, enclosed_pole};
use crate::schema::CoordinateSystem;
use std::ops::Range;

/// The estimated time that validating a polygon, or comparing two, may take.
const WORK_NANOS_MAX: usize = 250_000_000;
const BOX_NANOS: usize = 5;
const EDGE_NANOS: usize = 200;

const INVALID: ShapeError = "invalid geometry";

#[derive(Clone, Debug)]
pub struct Polygon {
    edges: Vec<Edge>,
    /// The shell, and then the holes.
    rings: Vec<Ring>,
    /// The root is at 1, the children of `n` are at `2n` and `2n + 1`, and the box of edge `e` is at `edges.len() + e`.
    tree: Vec<Bounds>,
    system: CoordinateSystem,
    has_north_pole: bool,
}

#[derive(Clone, Debug)]
struct Ring {
    edges: Range<usize>,
    /// The latitude of the pole that the ring encloses.
    pole: Option<f64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Location {
    Inside,
    Boundary,
    Outside,
}

/// Estimated nanoseconds.
#[derive(Default)]
pub(crate) struct Work(usize);

/// Where the parts of one polygon's boundary are in another polygon.
#[derive(Default)]
struct Course {
    is_inside: bool,
    is_outside: bool,
    is_along_shell: bool,
}

impl Work {
    pub(crate) fn nanos(&self) -> usize {
        BOX_NANOS + self.0
    }
}

impl Polygon {
    /// The rings may be open or closed, and run in either direction.
    pub(super) fn new(outlines: &[Vec<Point>], system: CoordinateSystem) -> Result<Polygon, ShapeError> {
        let (mut edges, mut rings) = (Vec::new(), Vec::with_capacity(outlines.len()));
        for (ring, points) in (0..).zip(outlines) {
            let (start, steps) = (edges.len(), points.iter().copied().zip(points.iter().copied().cycle().skip(1)));
            edges.extend(steps.clone().flat_map(|(from, to)| Edge::between(from, to, ring, system)));
            if edges.len() - start < 3 {
                return Err(INVALID);
            }
            let pole = if system == CoordinateSystem::Spherical { enclosed_pole(steps) } else { None };
            rings.push(Ring { edges: start..edges.len(), pole });
        }
        edges.shrink_to_fit();
        let mut tree = edges.iter().map(Edge::bounds).collect::<Vec<_>>().repeat(2);
        for node in (1..edges.len()).rev() {
            tree[node] = tree[2 * node].union(tree[2 * node + 1]);
        }
        let has_north_pole = rings.iter().filter(|ring| ring.pole == Some(90.0)).count() % 2 == 1;
        let polygon = Polygon { edges, rings, tree, system, has_north_pole };
        polygon.validate(&mut Work::default())?;
        Ok(polygon)
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.edges) + size_of_val(&*self.rings) + size_of_val(&*self.tree)
    }

    pub(super) fn bounds(&self) -> Bounds {
        self.rings[0].pole.map_or(self.tree[1], |y| self.tree[1].union(Bounds::of(Point { x: 0.0, y })))
    }

    pub(super) fn locate(&self, point: Point, work: &mut Work) -> Result<Location, ShapeError> {
        self.locate_without(None, point, work)
    }

    pub(super) fn intersects(&self, other: &Polygon, work: &mut Work) -> Result<bool, ShapeError> {
        for at in self.edges_near(other.tree[1], work)? {
            let near = other.edges_near(self.edge_bounds(at), work)?;
            if near.into_iter().any(|near| self.edges[at].contact(&other.edges[near]).is_some()) {
                return Ok(true);
            }
        }
        Ok(other.locate(self.edges[0].west, work)? != Location::Outside
            || self.locate(other.edges[0].west, work)? != Location::Outside)
    }

    pub(super) fn is_within(&self, other: &Polygon, work: &mut Work) -> Result<bool, ShapeError> {
        let course = self.course_in(other, work)?;
        // A boundary that runs only along holes is that of a hole.
        Ok(!course.is_outside && (course.is_inside || course.is_along_shell) && !other.course_in(self, work)?.is_inside)
    }

    /// A ring may not meet itself, rings may only touch each other, and each hole is inside the rest of the polygon.
    fn validate(&self, work: &mut Work) -> Result<(), ShapeError> {
        for (at, edge) in self.edges.iter().enumerate() {
            let last_step = self.rings[edge.ring as usize].edges.len() - 1;
            for later in self.edges_near(self.edge_bounds(at), work)?.into_iter().filter(|near| *near > at) {
                let may_touch = edge.ring != self.edges[later].ring || [1, last_step].contains(&(later - at));
                match edge.contact(&self.edges[later]) {
                    Some(Contact::Touch(_)) if may_touch => {}
                    Some(_) => return Err(INVALID),
                    None => {}
                }
            }
        }
        for edge in self.rings[1..].iter().map(|hole| &self.edges[hole.edges.start]) {
            if self.locate_without(Some(edge.ring), edge.midpoint(edge.west, edge.east), work)? == Location::Outside {
                return Err(INVALID);
            }
        }
        Ok(())
    }

    /// Counts the edges that a ray to the north crosses, without those of one ring.
    fn locate_without(&self, ring: Option<u32>, point: Point, work: &mut Work) -> Result<Location, ShapeError> {
        let mut is_inside = self.has_north_pole != ring.is_some_and(|ring| self.rings[ring as usize].pole == Some(90.0));
        // A ray through a vertex passes just east of it. At the antimeridian there are only edges to the west.
        let passes_west = self.system == CoordinateSystem::Spherical && point.x == 180.0;
        let near = self.edges_near(Bounds { min: point, max: Point { y: f64::INFINITY, ..point } }, work)?;
        for edge in near.into_iter().map(|at| &self.edges[at]).filter(|edge| Some(edge.ring) != ring) {
            let side = edge.side(point);
            if side == 0 && edge.spans(point) {
                return Ok(Location::Boundary);
            }
            is_inside ^= side < 0 && if passes_west { edge.west.x < point.x } else { point.x < edge.east.x };
        }
        Ok(if is_inside { Location::Inside } else { Location::Outside })
    }

    /// Cuts the edges where they meet the other boundary, and locates the midpoint of each part.
    fn course_in(&self, other: &Polygon, work: &mut Work) -> Result<Course, ShapeError> {
        let near = self.edges_near(other.bounds(), work)?;
        let mut course = Course { is_outside: near.len() < self.edges.len(), ..Course::default() };
        for at in near {
            let (edge, mut shared) = (&self.edges[at], Vec::new());
            for near in other.edges_near(self.edge_bounds(at), work)? {
                match edge.contact(&other.edges[near]) {
                    None => {}
                    Some(Contact::Cross) => return Ok(Course { is_inside: true, is_outside: true, ..course }),
                    Some(Contact::Touch(point)) => shared.push((point, point)),
                    Some(Contact::Overlap(from, to)) => {
                        course.is_along_shell |= other.edges[near].ring == 0;
                        shared.push((from, to));
                    }
                }
            }
            // An edge without a contact is on the same side as the edge before it.
            if shared.is_empty() && at != self.rings[edge.ring as usize].edges.start {
                continue;
            }
            shared.sort_by(|a, b| a.partial_cmp(b).expect("coordinates are finite"));
            let mut reached = edge.west;
            for (from, to) in shared.into_iter().chain([(edge.east, edge.east)]) {
                if reached < from {
                    let location = other.locate(edge.midpoint(reached, from), work)?;
                    course.is_inside |= location == Location::Inside;
                    course.is_outside |= location == Location::Outside;
                }
                reached = if reached < to { to } else { reached };
            }
        }
        Ok(course)
    }

    fn edge_bounds(&self, at: usize) -> Bounds {
        self.tree[self.edges.len() + at]
    }

    /// The positions of the edges whose boxes overlap `bounds`. Also counts the work of testing these edges.
    fn edges_near(&self, bounds: Bounds, work: &mut Work) -> Result<Vec<usize>, ShapeError> {
        let mut found = Vec::new();
        self.descend(1, &bounds, &mut found, work);
        work.0 += found.len() * EDGE_NANOS;
        if work.0 > WORK_NANOS_MAX {
            Err("the shape is too complex: too many of its edges are close together")
        } else {
            Ok(found)
        }
    }

    fn descend(&self, node: usize, bounds: &Bounds, found: &mut Vec<usize>, work: &mut Work) {
        work.0 += BOX_NANOS;
        match node.checked_sub(self.edges.len()) {
            _ if !self.tree[node].overlaps(bounds) => {}
            Some(at) => found.push(at),
            None => [2 * node, 2 * node + 1].into_iter().for_each(|child| self.descend(child, bounds, found, work)),
        }
    }
}
