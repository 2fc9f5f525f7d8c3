//! The cluster as this node sees it: a map of the slots, and the nodes.

use crate::client::Client;
use crate::info::Fields;
use crate::monitor::admission::CLUSTER_DOWN;
use crate::monitor::page::format::{self, counted, whole};
use crate::monitor::page::verdict::{Finding, Level};
use crate::monitor::page::viewer::{Failure, Viewer};
use crate::monitor::page::widgets::Column::{Number, Text};
use crate::monitor::page::widgets::{Panel, foreign, state, table};
use maud::{Markup, html};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

const SLOTS: usize = 16_384;
/// The map's resolution. However the slots are scattered, it has at most 512 pieces.
const SLOTS_PER_CELL: usize = 32;
/// A narrower piece of the map has no room for its label on a phone.
const LABELLED_CELLS_MIN: usize = 24;
/// As many as the style sheet has.
const COLOURS: usize = 6;
/// Of more nodes, this node and those in trouble are shown first.
const ROWS_MAX: usize = 24;
const RANGES_MAX: usize = 3;
const PERIOD: Duration = Duration::from_secs(3);

/// A line of CLUSTER NODES.
struct Member<'a> {
    id: &'a str,
    address: &'a str,
    flags: &'a str,
    primary: &'a str,
    /// First and last slots.
    ranges: Vec<(usize, usize)>,
    /// Slots that it is importing or exporting. A node tells only its own.
    moving: usize,
}

pub(crate) async fn panel(viewer: &Viewer, client: &mut Client) -> Result<Panel, Failure> {
    let make = async {
        let nodes = viewer.ask(client, &["CLUSTER", "NODES"]).await?;
        let info = viewer.ask(client, &["CLUSTER", "INFO"]).await?;
        Ok(render(&nodes.text(), &Fields::of_lines(&info.text())))
    };
    viewer.cached("cluster", PERIOD, make).await
}

fn render(nodes: &str, info: &Fields<'_>) -> Panel {
    let mut members: Vec<_> = nodes.lines().filter_map(Member::parse).collect();
    // The owners of slots come first, so their positions serve as their numbers on the map.
    members.sort_by_key(|member| (member.ranges.first().map_or(SLOTS, |range| range.0), member.address));
    let owners = members.iter().take_while(|member| !member.ranges.is_empty()).count();
    let positions: HashMap<_, _> = members[..owners].iter().enumerate().map(|(position, member)| (member.id, position)).collect();
    let position = |member: &Member<'_>| positions.get(member.id).or(positions.get(member.primary)).copied();
    let mut listed: Vec<_> = members.iter().collect();
    listed.sort_by_key(|member| (Reverse((member.has("myself"), member.condition().0)), position(member).unwrap_or(SLOTS)));
    listed.truncate(ROWS_MAX);
    listed.sort_by_key(|member| (position(member).unwrap_or(SLOTS), member.ranges.is_empty()));
    let columns = [Text("Shard"), Text("Node"), Text("Role"), Text("State"), Text("Ranges"), Number("Slots")];
    let body = html! {
        (map(&members[..owners]))
        (table("Nodes of the cluster", &columns, listed.iter().map(|member| member.row(position(member))), members.len()))
    };
    let (assigned, mut findings) = (whole(info.amount("cluster_slots_assigned")), Vec::new());
    if info.text("cluster_state") != "ok" {
        let detail = format!("{} of 16,384 slots have a primary that answers.", whole(info.amount("cluster_slots_ok")));
        findings.push(Finding::new(Level::Problem, CLUSTER_DOWN, detail));
    } else if info.amount("cluster_slots_assigned") - info.amount("cluster_slots_fail") < SLOTS as f64 {
        let detail = "Their keys cannot be used. The cluster stays up because of cluster-require-full-coverage no.";
        findings.push(Finding::new(Level::Problem, "Some slots have no working primary", detail));
    }
    let failing = members.iter().filter(|member| member.condition().0 >= Level::Warning).count();
    if failing > 0 {
        let detail = format!("This concerns {failing} of {}.", members.len());
        findings.push(Finding::new(Level::Warning, "A node of the cluster does not answer", detail));
    }
    let summary = format!("{}, {assigned} of 16,384 slots assigned", counted(members.len() as f64, "node"));
    Panel { summary, body, findings }
}

fn map(owners: &[Member<'_>]) -> Markup {
    let mut slots = vec![None; SLOTS];
    for (position, owner) in owners.iter().enumerate() {
        owner.ranges.iter().for_each(|&(first, last)| slots[first..=last].fill(Some(position)));
    }
    // A cell shows its worst slot, so that a single one without a working owner is seen.
    let levels: Vec<_> = owners.iter().map(|owner| owner.condition().0).collect();
    let level = |owner: &Option<usize>| owner.map_or(Level::Problem, |position| levels[position]);
    let cells: Vec<_> =
        slots.chunks(SLOTS_PER_CELL).filter_map(|cell| cell.iter().copied().max_by_key(level)).enumerate().collect();
    let percent = |count: f64| format!("{:.2}%", 100.0 * count / cells.len() as f64);
    html! {
        svg.slots role="img" aria-label="Map of the slots. The table below has their ranges." {
            @for piece in cells.chunk_by(|a, b| a.1 == b.1) {
                @let ((first, owner), width) = (piece[0], piece.len() as f64);
                @let is_lost = level(&owner) >= Level::Warning;
                @let class = owner.filter(|_| !is_lost).map_or("lost".into(), colour);
                g class=(class) {
                    title { (owner.map_or("No owner".into(), |position| format::text(owners[position].address))) }
                    // Slots in trouble stand out by their height too.
                    @let (y, height) = if is_lost { (0, 48) } else { (6, 36) };
                    rect x=(percent(first as f64)) width=(percent(width)) y=(y) height=(height) {}
                    @if piece.len() >= LABELLED_CELLS_MIN {
                        text x=(percent(first as f64 + width / 2.0)) y="29" {
                            @if is_lost { "× " }
                            (owner.map_or("none".into(), |position| (position + 1).to_string()))
                        }
                    }
                }
            }
        }
        p.axis { span { "slot 0" } span { "8192" } span { "16383" } }
    }
}

fn colour(position: usize) -> String {
    format!("shard{}", position % COLOURS)
}

impl<'a> Member<'a> {
    fn parse(line: &'a str) -> Option<Member<'a>> {
        let words: Vec<_> = line.split(' ').collect();
        let [id, address, flags, primary, _, _, _, _, ref slots @ ..] = words[..] else { return None };
        let range = |word: &&str| {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            Some((first.parse().ok()?, last.parse().ok()?)).filter(|(first, last)| first <= last && *last < SLOTS)
        };
        let (ranges, moving) =
            (slots.iter().filter_map(range).collect(), slots.iter().filter(|word| word.starts_with('[')).count());
        Some(Member { id, address: address.split('@').next()?, flags, primary, ranges, moving })
    }

    fn has(&self, flag: &str) -> bool {
        self.flags.split(',').any(|other| other == flag)
    }

    fn condition(&self) -> (Level, &'static str) {
        let by_flag = [
            ("fail", Level::Problem, "failed"),
            ("fail?", Level::Warning, "suspected"),
            ("noaddr", Level::Warning, "no address"),
            ("handshake", Level::Notice, "joining"),
        ];
        by_flag.into_iter().find(|(flag, ..)| self.has(flag)).map_or((Level::Good, "up"), |(_, level, name)| (level, name))
    }

    /// `position`: that of its shard on the map.
    fn row(&self, position: Option<usize>) -> Markup {
        let (level, condition) = self.condition();
        let range = |(first, last): &(usize, usize)| if first == last { first.to_string() } else { format!("{first}–{last}") };
        let ranges: Vec<_> = self.ranges.iter().take(RANGES_MAX).map(range).collect();
        html! {
            td { @if let Some(position) = position { span class={ "shard " (colour(position)) } { (position + 1) } } }
            (foreign(self.address))
            td { @if self.has("slave") { "replica" } @else { "primary" } @if self.has("myself") { strong { " · this node" } } }
            td { (state(level, condition)) }
            td {
                (ranges.join(", "))
                @if self.ranges.len() > RANGES_MAX { " and " (self.ranges.len() - RANGES_MAX) " more" }
                @if self.moving > 0 { " " (state(Level::Notice, &format!("{} moving", self.moving))) }
            }
            td.n { (whole(self.ranges.iter().map(|(first, last)| last - first + 1).sum::<usize>() as f64)) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thousand_nodes_with_scattered_slots_make_a_small_panel_that_shows_the_failed_one() {
        let line = |node: usize| {
            let slots: Vec<_> = (node..SLOTS).step_by(1000).map(|slot| slot.to_string()).collect();
            let flags = if node == 900 { "master,fail" } else { "master" };
            format!("id{node} host{node}:1@2 {flags} - 0 0 1 connected {} 9-1 5-99999\n", slots.join(" "))
        };
        let html = render(&(0..1000).map(line).collect::<String>(), &Fields::of_lines("cluster_state:fail")).body.into_string();
        assert!(html.len() < 80_000 && html.contains("976 more not shown") && html.contains(">failed<"), "{}", html.len());
        assert_eq!(html.matches(r#"<g class="lost">"#).count(), 16);
    }
}
