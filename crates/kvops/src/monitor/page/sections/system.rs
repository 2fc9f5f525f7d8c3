//! The report of `--check-system`. It does not count for the verdict: a node runs on a machine that is not tuned.

use crate::client::Client;
use crate::monitor::Node;
use crate::monitor::page::verdict::Level;
use crate::monitor::page::viewer::{Failure, Viewer};
use crate::monitor::page::widgets::Column::Text;
use crate::monitor::page::widgets::{Panel, state, table};
use maud::html;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(30);

pub(crate) async fn panel(node: &Node, viewer: &Viewer, client: &mut Client) -> Result<Panel, Failure> {
    let make = async {
        // No command makes the report. Who may read the node's settings may read the machine's too.
        viewer.ask(client, &["CONFIG", "GET", "maxclients"]).await?;
        Ok(render(&(node.check_system)().0))
    };
    viewer.cached("system", PERIOD, make).await
}

/// The report has two lines for a setting: `VERDICT name: now A, wanted B`, and the reason.
fn render(report: &str) -> Panel {
    let read = |(line, why): (&str, &str)| {
        let (verdict, rest) = line.split_once(' ')?;
        let (name, rest) = rest.split_once(": now ")?;
        let ((now, wanted), fits) = (rest.rsplit_once(", wanted ")?, verdict == "ok");
        let verdict = if fits { state(Level::Good, "ok") } else { state(Level::Warning, "differs") };
        Some((fits, html! { td { (verdict) } td { (name.trim()) } td { (now) } td { (wanted) } td.why { (why.trim()) } }))
    };
    let mut rows: Vec<_> = report.lines().zip(report.lines().skip(1)).filter_map(read).collect();
    rows.sort_by_key(|(fits, _)| *fits);
    let summary = match rows.iter().filter(|(fits, _)| !fits).count() {
        0 => "Everything is as wanted".to_owned(),
        differing => format!("{differing} of {} settings not as wanted", rows.len()),
    };
    let columns = ["State", "Setting", "Now", "Wanted", "Why"].map(Text);
    let body = html! {
        details {
            summary { "What " code { "kvcore --check-system" } " says" }
            (table("Settings of the machine", &columns, rows.into_iter().map(|(_, row)| row), 0))
        }
    };
    Panel { summary, body, findings: Vec::new() }
}
