//! The report as one HTML file with plots. It has no script, and loads nothing.

use super::figures::Figures;
use super::report::{Report, Table, micros};
use crate::traffic::options::Pace;
use indicatif::{HumanBytes, HumanCount};
use maud::{DOCTYPE, Markup, PreEscaped, html};
use plotters::prelude::{ChartBuilder, Circle, Color, DrawingAreaErrorKind, IntoDrawingArea, LineSeries, RGBColor, SVGBackend};

const STYLE: &str = include_str!("page.css");
const PLOT_SIZE: (u32, u32) = (900, 320);
/// For the other server, and for kvcore's runs in turn. They can be told apart without seeing red and green.
const OTHER_COLOUR: RGBColor = RGBColor(213, 94, 0);
const OWN_COLOURS: [RGBColor; 5] =
    [RGBColor(0, 114, 178), RGBColor(0, 158, 115), RGBColor(204, 121, 167), RGBColor(86, 180, 233), RGBColor(60, 60, 60)];

pub(super) fn render(report: &Report) -> String {
    let mut own_colours = OWN_COLOURS.into_iter().cycle();
    let mut colour = |run: &Figures| run.cores.and_then(|_| own_colours.next()).unwrap_or(OTHER_COLOUR);
    let runs: Vec<_> = report.runs.iter().map(|run| (run, colour(run))).collect();
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="Content-Security-Policy" content="script-src 'none'; object-src 'none'; img-src 'none'";
                title { "kvcore on your traffic" }
                style { (PreEscaped(STYLE)) }
            }
            body { main {
                h1 { "kvcore on your traffic" }
                p.muted { (report.setting.join(" ")) }
                div.verdict { @for sentence in report.answers.iter().take(1).chain(&report.verdict) { p { (with_code(sentence)) } } }
                @for note in &report.notes { p.note { (note) } }
                h2 { "Speed and memory" }
                div.plots {
                    @if report.pace == Pace::Fast {
                        (bars("Commands a second (more is better)", &runs, Figures::per_second, |rate| HumanCount(rate as u64).to_string()))
                    }
                    (bars("CPU time for a command", &runs, Figures::cpu_us_per_command, micros))
                    (bars("99th percentile of latency", &runs, Figures::p99_us, micros))
                    (bars("Resident memory", &runs, |run| run.resident_bytes as f64, |bytes| HumanBytes(bytes as u64).to_string()))
                }
                (table(&report.servers))
                h2 { "Latency during the recording" }
                (timeline(&runs))
                h2 { "Answers" }
                p { (report.answers.join(" ")) }
                @for example in &report.findings {
                    h3 { (example.title) }
                    p { code { (example.command) } }
                    dl { @for (server, reply) in &example.replies { dt { (server) } dd { code { (reply) } } } }
                }
                h2 { "Commands" }
                p.muted { "The time that each server has counted for a command. A script's time includes that of its commands." }
                (table(&report.costs))
            } }
        }
    };
    page.into_string()
}

/// Shows what stands between backquotes as code.
fn with_code(sentence: &str) -> Markup {
    html! { @for (index, part) in sentence.split('`').enumerate() { @if index % 2 == 1 { code { (part) } } @else { (part) } } }
}

fn table(rows: &Table) -> Markup {
    html! {
        div.scroll tabindex="0" { table {
            thead { tr { @for heading in &rows[0] { th scope="col" { (heading) } } } }
            tbody { @for row in &rows[1..] { tr { th scope="row" { (row[0]) } @for cell in &row[1..] { td { (cell) } } } } }
        } }
    }
}

fn fill(RGBColor(red, green, blue): RGBColor) -> String {
    format!("rgb({red} {green} {blue})")
}

fn bars(title: &str, runs: &[(&Figures, RGBColor)], figure: fn(&Figures) -> f64, shown: fn(f64) -> String) -> Markup {
    let top = runs.iter().map(|(run, _)| figure(run)).fold(f64::EPSILON, f64::max);
    html! {
        figure {
            figcaption { (title) }
            div.bars { @for (run, colour) in runs {
                span { (run.label) }
                svg aria-hidden="true" { rect width=(format!("{:.1}%", 100.0 * figure(run) / top)) height="100%" fill=(fill(*colour)) {} }
                span.figure { (shown(figure(run))) }
            } }
        }
    }
}

fn timeline(runs: &[(&Figures, RGBColor)]) -> Markup {
    let mut drawing = String::new();
    if draw(&mut drawing, runs).is_err() {
        drawing.clear();
    }
    html! {
        figure.timeline {
            figcaption { @for (run, colour) in runs {
                span.key { svg aria-hidden="true" { rect width="100%" height="100%" fill=(fill(*colour)) {} } (run.label) }
            } }
            // Made of numbers and fixed words only.
            div role="img" aria-label="The 99th percentile of latency over the time of the recording" { (PreEscaped(drawing)) }
        }
    }
}

fn draw(drawing: &mut String, runs: &[(&Figures, RGBColor)]) -> Result<(), DrawingAreaErrorKind<std::io::Error>> {
    let points = || runs.iter().flat_map(|(run, _)| &run.timeline);
    let end = points().map(|(second, _)| *second).fold(0.001, f64::max);
    let top = points().map(|(_, latency)| *latency).fold(1.0, f64::max);
    let area = SVGBackend::with_string(drawing, PLOT_SIZE).into_drawing_area();
    let mut builder = ChartBuilder::on(&area);
    builder.margin(10).x_label_area_size(45).y_label_area_size(90);
    let mut chart = builder.build_cartesian_2d(0.0..end * 1.02, 0.0..top * 1.05)?;
    chart
        .configure_mesh()
        .max_light_lines(0)
        .y_labels(6)
        .label_style(("sans-serif", 16))
        .y_label_formatter(&|latency| micros(*latency))
        .x_desc("second of the recording")
        .y_desc("99th percentile")
        .draw()?;
    for (run, colour) in runs {
        chart.draw_series(LineSeries::new(run.timeline.iter().copied(), colour.stroke_width(2)))?;
        chart.draw_series(run.timeline.iter().map(|point| Circle::new(*point, 2, colour.filled())))?;
    }
    area.present()
}
