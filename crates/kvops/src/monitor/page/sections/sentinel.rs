//! What a Sentinel sees: each primary with its replicas, and the other Sentinels.

use crate::client::{Client, Value};
use crate::info::{Fields, number};
use crate::monitor::page::format::{self, address, counted, micros, whole};
use crate::monitor::page::verdict::{Finding, Level};
use crate::monitor::page::viewer::{Failure, Viewer};
use crate::monitor::page::widgets::Column::{Number, Text};
use crate::monitor::page::widgets::{Panel, foreign, left_out, note, state, table};
use maud::{Markup, html};
use std::cmp::Reverse;
use std::time::Duration;

/// Each primary that is shown takes two commands. Those in trouble come first.
const PRIMARIES_MAX: usize = 6;
const ROWS_MAX: usize = 10;
const PERIOD: Duration = Duration::from_millis(800);

/// An entry of SENTINEL MASTERS, REPLICAS or SENTINELS.
#[derive(Clone, Copy)]
struct Instance<'a>(&'a Value);

/// `client`: `None` if the login at the embedded Sentinel has failed.
pub(crate) async fn panel(viewer: &Viewer, client: Option<&mut Client>) -> Result<Panel, Failure> {
    let client = client.ok_or_else(|| Failure::Refused("The embedded Sentinel has ended, or does not know your user.".into()))?;
    viewer.cached("sentinel", PERIOD, look(viewer, client)).await
}

async fn look(viewer: &Viewer, client: &mut Client) -> Result<Panel, Failure> {
    let reply = viewer.ask(client, &["SENTINEL", "MASTERS"]).await?;
    let (primaries, mut findings, mut groups) = (worst_first(&reply), Vec::new(), Vec::new());
    for &primary in primaries.iter().take(PRIMARIES_MAX) {
        let name = primary.text("name");
        let replicas = viewer.ask(client, &["SENTINEL", "REPLICAS", &name]).await?;
        let sentinels = viewer.ask(client, &["SENTINEL", "SENTINELS", &name]).await?;
        let (replicas, sentinels) = (worst_first(&replicas), worst_first(&sentinels));
        findings.extend(judge(primary, &replicas, &sentinels));
        groups.push(group(primary, &replicas, &sentinels));
    }
    match viewer.ask(client, &["INFO", "sentinel"]).await {
        Ok(info) if Fields::of_lines(&info.text()).is("sentinel_tilt") => {
            let why = "Its clock has jumped or it was held up. It starts no failover for 30 seconds.";
            findings.push(Finding::new(Level::Warning, "The Sentinel is in TILT mode", why));
        }
        Err(Failure::Io(error)) => return Err(Failure::Io(error)),
        _ => {}
    }
    let body = html! {
        @for group in &groups { (group) }
        @if groups.is_empty() { (note("This Sentinel monitors no primary.")) }
        (left_out(groups.len(), primaries.len()))
    };
    let summary = format!("Monitors {} {}", primaries.len(), if primaries.len() == 1 { "primary" } else { "primaries" });
    Ok(Panel { summary, body, findings })
}

fn worst_first(reply: &Value) -> Vec<Instance<'_>> {
    let mut instances: Vec<_> = reply.items().iter().map(Instance).collect();
    instances.sort_by_cached_key(|instance| (Reverse(instance.condition().0), instance.address()));
    instances
}

fn judge(primary: Instance<'_>, replicas: &[Instance<'_>], sentinels: &[Instance<'_>]) -> Vec<Finding> {
    let (name, mut findings) = (primary.text("name"), Vec::new());
    if primary.has("failover_in_progress") {
        let step = match &*primary.text("failover-state") {
            "wait_start" => "The Sentinels are electing a leader.",
            "select_slave" => "This Sentinel is choosing a replica.",
            "reconf_slaves" | "update_config" => "A replica has been promoted. The others are being told to follow it.",
            _ => "A replica is being promoted.",
        };
        findings.push(Finding::new(Level::Problem, format!("A failover of {name} is running"), step));
    } else if primary.has("s_down") {
        let who = if primary.has("o_down") { "a quorum of Sentinels" } else { "this Sentinel" };
        let detail = format!("{} does not answer {who}.", primary.address());
        findings.push(Finding::new(Level::Problem, format!("The primary of {name} is down"), detail));
    }
    let down = |instances: &[Instance<'_>]| instances.iter().filter(|instance| instance.has("s_down")).count();
    let (known, quorum) = (sentinels.len() + 1, primary.amount("quorum") as usize);
    let (up, needed) = (known - down(sentinels), quorum.max(known / 2 + 1));
    let detail = format!("{up} of {known} Sentinels answer, and a failover needs {needed}.");
    if up < needed {
        findings.push(Finding::new(Level::Problem, format!("Too few Sentinels for a failover of {name}"), detail));
    } else if up < known {
        findings.push(Finding::new(Level::Warning, format!("A Sentinel of {name} is down"), detail));
    }
    if !replicas.iter().any(|replica| !replica.has("s_down") && replica.amount("slave-priority") > 0.0) {
        let why = "A failover needs one that answers and whose priority is not 0.";
        findings.push(Finding::new(Level::Warning, format!("No replica of {name} can be promoted"), why));
    } else if down(replicas) > 0 {
        let detail = format!("This concerns {} of {}.", down(replicas), replicas.len());
        findings.push(Finding::new(Level::Warning, format!("A replica of {name} is down"), detail));
    }
    let unlinked =
        replicas.iter().filter(|replica| !replica.has("s_down") && replica.text("master-link-status") == "err").count();
    if unlinked > 0 && !primary.has("s_down") {
        let detail = format!("This concerns {unlinked} of {}.", replicas.len());
        findings.push(Finding::new(Level::Warning, format!("A replica of {name} has no link to its primary"), detail));
    }
    findings
}

fn group(primary: Instance<'_>, replicas: &[Instance<'_>], sentinels: &[Instance<'_>]) -> Markup {
    let cells = |instance: Instance<'_>| {
        let (level, condition) = instance.condition();
        html! {
            (foreign(&instance.address()))
            td { (state(level, condition)) }
        }
    };
    let heard = |instance: Instance<'_>| html! { td.n { (micros(1000.0 * instance.amount("last-ok-ping-reply"))) " ago" } };
    let first = html! { (cells(primary)) td { "primary" } td.n { "–" } (heard(primary)) };
    let nodes = replicas.iter().map(|&replica| {
        html! { (cells(replica)) td { "replica" } td.n { (whole(replica.amount("slave-priority"))) } (heard(replica)) }
    });
    let others = sentinels.iter().take(ROWS_MAX).map(|&sentinel| html! { (cells(sentinel)) (heard(sentinel)) });
    let columns = [Text("Node"), Text("State"), Text("Role"), Number("Priority"), Number("Heard")];
    html! {
        div.group {
            h3 {
                (format::text(&primary.text("name")))
                span.muted {
                    "quorum " (primary.text("quorum")) " of " (counted(sentinels.len() as f64 + 1.0, "Sentinel"))
                    " · epoch " (primary.text("config-epoch"))
                }
            }
            div { (table("Monitored nodes", &columns, [first].into_iter().chain(nodes).take(ROWS_MAX), replicas.len() + 1)) }
            @if sentinels.is_empty() {
                (note("No other Sentinel is known."))
            } @else {
                div { (table("Other Sentinels", &[Text("Other Sentinel"), Text("State"), Number("Heard")], others, sentinels.len())) }
            }
        }
    }
}

impl Instance<'_> {
    fn text(self, name: &str) -> String {
        self.0.field(name).map(|value| value.text().into_owned()).unwrap_or_default()
    }

    fn amount(self, name: &str) -> f64 {
        number(&self.text(name)).unwrap_or_default()
    }

    fn has(self, flag: &str) -> bool {
        self.text("flags").split(',').any(|other| other == flag)
    }

    fn address(self) -> String {
        address(&self.text("ip"), &self.text("port"))
    }

    fn condition(self) -> (Level, &'static str) {
        let by_flag = [
            ("failover_in_progress", Level::Problem, "failing over"),
            ("o_down", Level::Problem, "down, by quorum"),
            ("s_down", Level::Problem, "down"),
            ("promoted", Level::Notice, "chosen as primary"),
            ("disconnected", Level::Warning, "disconnected"),
        ];
        match by_flag.into_iter().find(|(flag, ..)| self.has(flag)) {
            Some((_, level, name)) => (level, name),
            None if self.text("master-link-status") == "err" => (Level::Warning, "link down"),
            None => (Level::Good, "up"),
        }
    }
}
