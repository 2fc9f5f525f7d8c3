//! The area of GEOSEARCH BYPOLYGON (Valkey 9.0). Its edges are straight on a map of longitudes and latitudes, and do not cross the 180th meridian.

use super::geohash::{Area, Position};
use super::parse_position;
use crate::command::Args;
use crate::error::Error;
use crate::number::parse_i64;

/// At least three vertices.
pub(crate) struct Polygon(Vec<Position>);

impl Polygon {
    /// Reads the number of vertices at `at`, then the vertices.
    pub(crate) fn parse(a: Args<'_>, at: usize) -> Result<Polygon, Error> {
        let count = parse_i64(a.at(at)).ok_or(Error::Text("ERR invalid number of vertices"))?;
        let count = usize::try_from(count).ok().filter(|count| (3..=(a.len() - at - 1) / 2).contains(count));
        let count = count.ok_or(Error::Text("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"))?;
        (0..count).map(|number| parse_position(a, at + 1 + 2 * number)).collect::<Result<_, _>>().map(Polygon)
    }

    /// Number of arguments that the polygon was parsed from.
    pub(crate) fn words(&self) -> usize {
        1 + 2 * self.0.len()
    }

    /// The origin for distances: the mean of the vertices in 3D, projected onto the globe.
    pub(crate) fn center(&self) -> Position {
        let (mut x, mut y, mut z) = (0.0_f64, 0.0_f64, 0.0_f64);
        for vertex in &self.0 {
            let (longitude, latitude) = (vertex.longitude.to_radians(), vertex.latitude.to_radians());
            x += latitude.cos() * longitude.cos();
            y += latitude.cos() * longitude.sin();
            z += latitude.sin();
        }
        Position { longitude: y.atan2(x).to_degrees(), latitude: z.atan2(x.hypot(y)).to_degrees() }
    }

    pub(crate) fn bounds(&self) -> Area {
        let nothing = Area { west: f64::MAX, east: f64::MIN, south: f64::MAX, north: f64::MIN };
        self.0.iter().fold(nothing, |area, vertex| Area {
            west: area.west.min(vertex.longitude),
            east: area.east.max(vertex.longitude),
            south: area.south.min(vertex.latitude),
            north: area.north.max(vertex.latitude),
        })
    }

    /// Even-odd rule: a ray going east from an inside point crosses an odd number of edges.
    pub(crate) fn contains(&self, point: Position) -> bool {
        let is_crossed = |(from, to): &(&Position, &Position)| {
            let share = (point.latitude - from.latitude) / (to.latitude - from.latitude);
            (from.latitude > point.latitude) != (to.latitude > point.latitude)
                && point.longitude < from.longitude + share * (to.longitude - from.longitude)
        };
        self.0.iter().zip(self.0.iter().cycle().skip(1)).filter(is_crossed).count() % 2 == 1
    }
}
