//! Charts over time, drawn by plotters as SVG.
//!
//! A chart has no text, so it can be stretched to any width. Its labels are HTML, and its colours come from the style sheet.

use super::history::Run;
use maud::{Markup, PreEscaped, html};
use plotters::prelude::{AreaSeries, BLACK, ChartBuilder, DrawingAreaErrorKind, IntoDrawingArea, SVGBackend};

const WIDTH: u32 = 999;
const HEIGHT: u32 = 400;

/// A filled line from 0 up to `top`. `label` says in words what it shows.
pub(crate) fn chart(runs: &[Run], top: f64, label: &str) -> Markup {
    let mut drawing = String::new();
    if draw(&mut drawing, runs, top).is_err() {
        drawing.clear();
    }
    html! {
        svg.chart role="img" aria-label=(label) viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" {
            // Made of numbers only.
            (PreEscaped(drawing))
        }
    }
}

pub(crate) fn peak(runs: &[Run]) -> f64 {
    runs.iter().flatten().map(|(_, value)| *value).fold(0.0, f64::max)
}

fn draw(drawing: &mut String, runs: &[Run], top: f64) -> Result<(), DrawingAreaErrorKind<std::io::Error>> {
    let area = SVGBackend::with_string(drawing, (WIDTH, HEIGHT)).into_drawing_area();
    let mut chart = ChartBuilder::on(&area).build_cartesian_2d(0.0..1.0, 0.0..if top > 0.0 { top } else { 1.0 })?;
    for run in runs {
        chart.draw_series(AreaSeries::new(run.iter().copied(), 0.0, BLACK).border_style(BLACK))?;
    }
    area.present()
}
