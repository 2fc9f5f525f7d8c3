//! Shapes from their text to their relations.

use super::wkt::POINTS_MAX;
use super::{Relation, Shape};
use crate::schema::CoordinateSystem::{self, Flat, Spherical};
use proptest::prelude::*;

/// The initials of the relations that `a` has to `b`.
fn relations(a: &str, b: &str, system: CoordinateSystem) -> String {
    let [a, b] = [a, b].map(|text| Shape::parse(text.as_bytes(), system).expect(text));
    Relation::ALL
        .into_iter()
        .filter(|relation| a.relates(*relation, &b).unwrap().0)
        .map(|relation| &relation.name()[..1])
        .collect()
}

fn polygon(points: impl Iterator<Item = (f64, f64)>) -> String {
    format!("POLYGON(({}))", points.map(|(x, y)| format!("{x} {y}")).collect::<Vec<_>>().join(","))
}

#[test]
fn boundaries_and_holes_count_as_in_simple_features() {
    let frame = "POLYGON((0 0, 9 0, 9 9, 0 9, 0 0), (3 3, 6 3, 6 6, 3 6, 3 3))";
    let cases = [
        ("POINT(3 1)", "WI"),
        (" point ( 0 4 ) ", "I"),
        ("POINT(4 4)", "D"),
        (frame, "WCI"),
        ("POLYGON((0 0, 9 0, 9 9, 0 9))", "CI"),
        ("POLYGON((3 3, 6 3, 6 6, 3 6))", "I"),
        ("POLYGON((3 3, 6 3, 6 6))", "I"),
        ("POLYGON((4 4, 5 4, 5 5))", "D"),
        ("POLYGON((1 1, 8 1, 8 8, 1 8))", "I"),
        ("POLYGON((0 1, 3 4, 3 5, 0 8))", "WI"),
        ("POLYGON((9 9, 12 9, 12 12))", "I"),
    ];
    for (shape, expected) in cases {
        assert_eq!([Flat, Spherical].map(|system| relations(shape, frame, system)), [expected; 2], "{shape}");
    }
}

#[test]
fn edges_on_the_sphere_are_arcs() {
    let (band, pacific) = ("POLYGON((-60 40, 60 40, 60 50, -60 50))", "POLYGON((170 -9, -170 -9, -170 9, 170 9))");
    let (arctic, antarctic) = ("POLYGON((0 70, 120 70, -120 70))", "POLYGON((0 -70, 120 -70, -120 -70))");
    let cases = [
        (band, "0 63", "0 45"),
        (pacific, "-175 0", "0 0"),
        (pacific, "180 0", "180 -20"),
        (pacific, "185 0", "195 0"),
        (arctic, "33 89", "60 72"),
        (antarctic, "33 -89", "60 -72"),
    ];
    for (area, inside, outside) in cases {
        assert_eq!([inside, outside].map(|at| relations(&format!("POINT({at})"), area, Spherical)), ["WI", "D"], "{area}");
    }
    assert_eq!(relations("POLYGON((175 0, -175 1, -175 5))", pacific, Spherical), "WI");
}

#[test]
fn invalid_shapes_are_refused() {
    let texts = [
        "LINESTRING(1 1, 2 2)",
        "POINT(1 2, 3 4)",
        "POINT(1 nan)",
        "POINT(1 1e151)",
        "POINT(1 2) x",
        "POLYGON(())",
        "POLYGON((0 0, 1 1, 0 0))",
        "POLYGON((0 0, 1 1, 2 2))",
        "POLYGON((0 0, 2 2, 2 0, 0 2))",
        "POLYGON((0 0, 4 0, 0 4), (5 5, 6 5, 6 6))",
    ];
    for text in texts {
        assert!(Shape::parse(text.as_bytes(), Flat).is_err(), "{text}");
    }
}

#[test]
fn points_and_work_are_limited() {
    let circle = |points: usize| polygon((0..points).map(|at| (at as f64 * 6.0 / points as f64).sin_cos()));
    assert!(Shape::parse(circle(POINTS_MAX).as_bytes(), Flat).is_ok());
    assert!(Shape::parse(circle(POINTS_MAX + 1).as_bytes(), Flat).unwrap_err().contains(&POINTS_MAX.to_string()));
    let teeth = (0..2001).map(|at| (f64::from(at + at % 2 * 9000), f64::from(at % 2)));
    assert!(Shape::parse(polygon(teeth.chain([(0.0, -1.0)])).as_bytes(), Flat).unwrap_err().contains("too complex"));
}

proptest! {
    /// A bar chart is within another one if each of its bars is.
    #[test]
    fn bar_charts_relate_as_their_bars_do(a in [1..4, 1..4, 1..4], b in [1..6, 1..6, 1..6, 1..6, 1..6], x in 0..7usize, y in 0..4) {
        let chart = |bars: &[i32], x: i32, y: i32| {
            let tops = (x..).zip(bars).flat_map(|(x, bar)| [(x, y + bar), (x + 1, y + bar)]);
            // The shear makes the edges slant.
            polygon(tops.chain([(x + bars.len() as i32, y), (x, y)]).map(|(x, y)| (f64::from(x + y), f64::from(y))))
        };
        let is_within = (0..3).all(|at| b.get(x + at).is_some_and(|bar| y + a[at] <= *bar));
        let meets = (x.saturating_sub(1)..=x + 3).any(|at| b.get(at).is_some_and(|bar| y <= *bar));
        let expected = if is_within { "WI" } else if meets { "I" } else { "D" };
        prop_assert_eq!(relations(&chart(&a, x as i32, y), &chart(&b, 0, 0), Flat), expected);
    }

    #[test]
    fn no_text_panics(text in r"POLYGON\(\((-?(0|7|90|180|1e150) -?(0|1e-320|45|90),){1,5}1 1\)[(), ]?\)") {
        for shape in [Flat, Spherical].into_iter().filter_map(|system| Shape::parse(text.as_bytes(), system).ok()) {
            prop_assert!(shape.relates(Relation::Intersects, &shape).unwrap().0);
            prop_assert!(shape.relates(Relation::Within, &shape).is_ok());
        }
    }
}
