//! The sections of the page: which ones a node has, in which order, and how often their commands are sent.

mod admission;
mod clients;
mod cluster;
mod commands;
mod cores;
mod events;
mod indexes;
mod keys;
mod latency;
mod majority;
mod memory;
mod overview;
mod persistence;
mod replication;
mod report;
mod sentinel;
mod system;
pub(super) mod threads;
mod tiering;
mod tls;
mod users;

use super::verdict::{self, Finding, Level};
use super::viewer::{Failure, Viewer};
use super::widgets::Panel;
use crate::client::Client;
use crate::info::Fields;
use crate::monitor::access::Clients;
use crate::monitor::{Admission, Node, Role};
use maud::{Markup, html};
use std::io;
use std::time::Instant;

/// Whether the user has asked for text that may contain keys and values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shown {
    WithoutKeys,
    WithKeys,
}

#[derive(Default)]
pub(crate) struct Sections {
    cards: Vec<Markup>,
    findings: Vec<Finding>,
    /// A section is missing, so the verdict may be too good.
    is_partial: bool,
}

/// The sections on latency and hot keys. A Sentinel has none.
pub(crate) async fn ask_latency(node: &Node, viewer: &Viewer, client: &mut Client, shown: Shown) -> io::Result<Sections> {
    let mut sections = Sections::default();
    if (node.status)().role == Role::Sentinel {
        return Ok(sections);
    }
    match viewer.ask(client, &["LATENCY", "REPORT"]).await {
        Ok(report) => {
            sections.add("latency", "Latency", Ok(latency::hour(&report, shown)))?;
            sections.add("hot", "Hottest keys", Ok(latency::hot_keys(&report, shown)))?;
        }
        Err(failure) => sections.add("latency", "Latency and hottest keys", Err(failure))?,
    }
    Ok(sections)
}

/// The verdict and all sections. `info`: the reply of INFO, or its error.
pub(crate) async fn render(
    node: &Node,
    clients: &mut Clients,
    viewer: &Viewer,
    latency: Sections,
    info: Result<&Fields<'_>, &str>,
    admission: &Admission,
    shown: Shown,
) -> io::Result<Markup> {
    let status = (node.status)();
    let of_info = |panel: &dyn Fn(&Fields<'_>) -> Panel| info.map(panel).map_err(|error| Failure::Refused(error.to_owned()));
    // No command lists the events. They tell what INFO has told at the time, so who may read INFO may read them.
    let add_events_and_tls = |all: &mut Sections| {
        all.add("events", "Events", of_info(&|_| events::panel(&(node.events)())))?;
        all.add("tls", "TLS", of_info(&|info| tls::panel(info, status)))
    };
    let mut all = Sections::default();
    if let Ok(info) = info {
        viewer.history.borrow_mut().record(info, Instant::now());
        all.findings = overview::findings(info);
        all.cards.extend([persistence::progress(info), overview::tiles(info, &viewer.history.borrow())]);
    }
    if status.role == Role::Sentinel {
        all.add("sentinel", "Sentinel", sentinel::panel(viewer, Some(&mut clients.node)).await)?;
        add_events_and_tls(&mut all)?;
    } else {
        all.add("cores", "Cores", of_info(&|info| cores::panel(info, &viewer.history.borrow())))?;
        all.append(latency);
        all.add("data", "What takes the memory", keys::panel(viewer, &mut clients.node, shown).await)?;
        if info.is_ok_and(|info| info.has("kvcore_majority_state")) {
            all.add("majority", "Majority commit", of_info(&majority::panel))?;
        }
        if status.is_clustered {
            all.add("cluster", "Cluster", cluster::panel(viewer, &mut clients.node).await)?;
        }
        if info.is_ok_and(|info| info.has("search_index0")) {
            all.add("indexes", "Search indexes", of_info(&indexes::panel))?;
        }
        all.add("memory", "Memory", of_info(&|info| memory::panel(info, admission)))?;
        if info.is_ok_and(|info| info.has("tiering_status")) {
            all.add("tiering", "Values on disk", of_info(&tiering::panel))?;
        }
        all.add("replication", "Replication", of_info(&|info| replication::panel(info, status.ping_period_s, shown)))?;
        all.add("persistence", "Persistence", of_info(&persistence::panel))?;
        add_events_and_tls(&mut all)?;
        if node.connect_sentinel.is_some() {
            all.add("sentinel", "Sentinel", sentinel::panel(viewer, clients.sentinel.as_mut()).await)?;
        }
        all.add("commands", "Commands", of_info(&commands::totals))?;
        all.add("slow", "Slow log", commands::slow_log(viewer, &mut clients.node, shown).await)?;
        all.add("users", "Users", of_info(&users::panel))?;
    }
    all.add("clients", "Clients", clients::panel(viewer, &mut clients.node, info.ok()).await)?;
    // The check's wishes are those of a node with data.
    if status.role != Role::Sentinel {
        all.add("system", "System check", system::panel(node, viewer, &mut clients.node).await)?;
    }
    // Last, because a section that has a finding of the same title has figures for it.
    all.findings.extend(admission::findings(status, admission));
    all.findings.extend(threads::findings(node));
    if info.is_err() {
        all.findings.push(Finding::new(Level::Notice, "The node's state is hidden", "The node refuses INFO to your user."));
    } else if all.is_partial && all.findings.is_empty() {
        all.findings.push(Finding::new(Level::Good, "All is well, as far as you can see", "The node refuses some sections."));
    }
    Ok(html! {
        (verdict::render(all.findings, &info.map(overview::facts).unwrap_or_default()))
        div #sections { @for card in all.cards { (card) } }
    })
}

impl Shown {
    /// Says how to see something that is hidden. Empty if it is shown.
    fn hint(self, hidden: &str) -> Markup {
        html! { @if self == Shown::WithoutKeys { span.hint { "Switch on “Show keys and values” to see " (hidden) "." } } }
    }
}

impl Sections {
    pub(crate) fn findings(&self) -> &[Finding] {
        &self.findings
    }

    fn append(&mut self, others: Sections) {
        self.cards.extend(others.cards);
        self.findings.extend(others.findings);
        self.is_partial |= others.is_partial;
    }

    fn add(&mut self, id: &str, title: &str, panel: Result<Panel, Failure>) -> io::Result<()> {
        self.is_partial |= panel.is_err();
        let panel = match panel {
            Ok(panel) => panel,
            Err(Failure::Refused(error)) => Panel::refused(&error),
            Err(Failure::Io(error)) => return Err(error),
        };
        self.findings.extend(panel.findings);
        self.cards.push(html! { section.card id=(id) { div.head { h2 { (title) } p { (panel.summary) } } (panel.body) } });
        Ok(())
    }
}
