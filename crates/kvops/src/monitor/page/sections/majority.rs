//! The group of `replication-commit majority` as this node sees it: the members, and how far the stream is committed.

use crate::info::Fields;
use crate::monitor::admission::{NO_MAJORITY, NO_SEAT};
use crate::monitor::page::format::{address, bytes, whole};
use crate::monitor::page::verdict::{Finding, Level};
use crate::monitor::page::widgets::Column::{Number, Text};
use crate::monitor::page::widgets::{Panel, figures, foreign, state, table};
use maud::{Markup, html};

pub(crate) fn panel(info: &Fields<'_>) -> Panel {
    let members: Vec<_> = info.lists("kvcore_member").map(|(_, member)| member).collect();
    let columns = [Text("Member"), Text("State"), Number("Offset"), Number("Behind")];
    let body = html! {
        (figures(&[
            ("Term", whole(info.amount("kvcore_majority_term"))),
            ("Commit offset", whole(info.amount("kvcore_commit_offset"))),
            ("Not yet committed", bytes(info.amount("kvcore_commit_lag_bytes"))),
        ]))
        @if !members.is_empty() { (table("Members", &columns, members.iter().map(row), members.len())) }
    };
    let role = match info.text("kvcore_majority_state") {
        "forming" => "Forming",
        "leader" => "Leader",
        "candidate" => "Candidate",
        "follower" => "Follower",
        _ => "No majority",
    };
    let online = info.amount("kvcore_majority_online");
    let size = info.amount("kvcore_majority_size");
    Panel { summary: format!("{role}, {online} of {size} members online"), body, findings: findings(info, &members) }
}

fn row(member: &Fields<'_>) -> Markup {
    let level = if is_online(member) { Level::Good } else { Level::Warning };
    html! {
        (foreign(&address_of(member)))
        td { (state(level, member.text("state"))) }
        td.n { (whole(member.amount("offset"))) }
        td.n { (bytes(member.amount("lag_bytes"))) }
    }
}

fn findings(info: &Fields<'_>, members: &[Fields<'_>]) -> Vec<Finding> {
    let state = info.text("kvcore_majority_state");
    let online = info.amount("kvcore_majority_online");
    let size = info.amount("kvcore_majority_size");
    if state == "forming" {
        // A replica's primary may still serve without the directive.
        let level = if info.text("role") == "master" { Level::Problem } else { Level::Warning };
        let detail = format!("It needs a primary and {} replicas with replication-commit majority.", size - 1.0);
        return vec![Finding::new(level, "The group has not formed", detail)];
    }
    let offline: Vec<_> = members.iter().filter(|member| !is_online(member)).map(address_of).collect();
    let mut detail = format!("This node counts {online} of {size} members online.");
    if !offline.is_empty() {
        detail += &format!(" Offline: {}.", offline.join(", "));
    }
    let mut findings = Vec::new();
    if state == "no-majority" || 2.0 * online <= size {
        findings.push(Finding::new(Level::Problem, NO_MAJORITY, detail));
    } else if online < size {
        findings.push(Finding::new(Level::Warning, "A member is missing", detail));
    }
    if state == "candidate" {
        findings.push(Finding::new(Level::Warning, "An election is running", "This node asks the members for their votes."));
    }
    if !info.is("kvcore_majority_voter") {
        findings.push(Finding::new(Level::Notice, NO_SEAT, "Once it has caught up, it can take the seat of a missing member."));
    }
    findings
}

fn is_online(member: &Fields<'_>) -> bool {
    member.text("state") == "online"
}

fn address_of(member: &Fields<'_>) -> String {
    address(member.text("ip"), member.text("port"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::page::verdict;

    /// INFO of a voter that hears the first `online` members.
    fn info(state: &str, online: u32, size: u32) -> String {
        let mut text = format!(
            "role:master\nkvcore_majority_state:{state}\nkvcore_majority_term:7\nkvcore_majority_size:{size}\n\
             kvcore_majority_online:{online}\nkvcore_majority_voter:1\nkvcore_commit_offset:900\nkvcore_commit_lag_bytes:31\n"
        );
        for seat in 0..size {
            let state = if seat < online { "online" } else { "offline" };
            text += &format!("kvcore_member{seat}:ip=node{seat},port=6379,state={state},offset=880,lag_bytes=51\n");
        }
        text
    }

    #[test]
    fn the_section_shows_the_members_and_the_commit_position() {
        let panel = panel(&Fields::of_lines(&info("leader", 2, 3)));
        assert_eq!(panel.summary, "Leader, 2 of 3 members online");
        let body = panel.body.into_string();
        for text in ["7", "900", &bytes(31.0), "node0:6379", "node2:6379", "offline", "880", &bytes(51.0)] {
            assert!(body.contains(&format!(">{text}<")), "{text} in {body}");
        }
    }

    #[test]
    fn the_verdict_names_what_is_missing() {
        for (info, level, title, detail) in [
            (info("leader", 3, 3), Level::Good, "All is well", "Nothing"),
            (info("leader", 2, 3), Level::Warning, "A member is missing", "Offline: node2:6379."),
            (info("follower", 3, 5), Level::Warning, "A member is missing", "Offline: node3:6379, node4:6379."),
            (info("follower", 2, 5), Level::Problem, NO_MAJORITY, "2 of 5"),
            (info("no-majority", 2, 3), Level::Problem, NO_MAJORITY, "node2"),
            (info("candidate", 3, 3), Level::Warning, "An election is running", "votes"),
            (info("forming", 0, 3), Level::Problem, "The group has not formed", "2 replicas"),
            (info("forming", 0, 5).replace("master", "slave"), Level::Warning, "The group has not formed", "4 replicas"),
            (info("follower", 3, 3).replace("voter:1", "voter:0"), Level::Notice, NO_SEAT, "caught up"),
        ] {
            let verdict = verdict::render(panel(&Fields::of_lines(&info)).findings, &[]).into_string();
            for part in [&format!("class=\"{}\"", level.class()), &format!("{title}</h2>"), detail] {
                assert!(verdict.contains(part), "{part} in {verdict}");
            }
        }
    }
}
