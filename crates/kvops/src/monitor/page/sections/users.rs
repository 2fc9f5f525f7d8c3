//! The users that have taken the most time, with their commands, traffic and data.

use crate::info::Fields;
use crate::monitor::page::format::{bytes, counted, micros, percent, share, whole};
use crate::monitor::page::widgets::Column::{Number, Text};
use crate::monitor::page::widgets::{Panel, bar, foreign, note, table};
use maud::html;

const ROWS_MAX: usize = 10;

pub(crate) fn panel(info: &Fields<'_>) -> Panel {
    let mut users: Vec<_> = info.users().collect();
    users.sort_by(|a, b| b.1.amount("usec").total_cmp(&a.1.amount("usec")));
    let all_micros = users.iter().map(|(_, user)| user.amount("usec")).sum();
    let rows = users.iter().take(ROWS_MAX).map(|(name, user)| {
        let part = share(user.amount("usec"), all_micros);
        html! {
            (foreign(name))
            td.wide { div.share title=(micros(user.amount("usec"))) { (bar(part)) span { (percent(part)) } } }
            td.n { (whole(user.amount("commands"))) }
            td.n { (whole(user.amount("errors"))) }
            td.n { (bytes(user.amount("net_in"))) }
            td.n { (bytes(user.amount("net_out"))) }
            td.n { (bytes(user.amount("data_added") - user.amount("data_freed"))) }
            td.n { (whole(user.amount("connections"))) }
        }
    });
    let columns = [
        Text("User"),
        Text("CPU time"),
        Number("Commands"),
        Number("Errors"),
        Number("In"),
        Number("Out"),
        Number("Data added"),
        Number("Clients"),
    ];
    let dropped = info.amount("kvcore_audit_dropped_lines");
    let body = html! {
        (table("Users by CPU time", &columns, rows, users.len() + info.amount("userstats_left_out") as usize))
        @if info.text("userstats_scope") == "own" { (note("To see the other users, yours needs the permission ACL USERS.")) }
        @if dropped > 0.0 { p.more { "The log lacks " (counted(dropped, "audit line")) ", as there were too many." } }
    };
    Panel { summary: "By CPU time since the start or reset".into(), body, findings: Vec::new() }
}
