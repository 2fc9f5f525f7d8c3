//! The [events](crate::observe::events) of replication and of a Sentinel, in words.

use crate::exchange::replication::Facts;
use crate::observe::events::{Kind, note};
use kvmachine::Address;
use kvreplication::failover::NO_FAILOVER;
use kvreplication::link::{HistoryChange, Output};
use kvreplication::primary::facts::ReplicaFacts;

/// Notes what an output of the link to `primary` means.
pub(super) fn of_link(output: &Output, primary: Option<&Address>) {
    let from = || primary.map_or_else(|| "the primary".to_owned(), Address::to_string);
    match output {
        Output::LoadBegins { .. } => note(Kind::Change, format!("A full synchronization from {} has begun.", from())),
        Output::History(HistoryChange::Adopt { .. } | HistoryChange::AdoptUnnamed) => {
            note(Kind::Success, format!("The full synchronization from {} has succeeded.", from()));
        }
        // In these two cases `primary` may be the next one already.
        Output::LoadAborted => note(Kind::Trouble, "A full synchronization was broken off."),
        Output::History(HistoryChange::LinkDown) => note(Kind::Trouble, "The link to the primary has ended."),
        Output::History(HistoryChange::LinkUp) => note(Kind::Success, format!("The link to {} is up.", from())),
        _ => {}
    }
}

/// Notes what has become of the replicas and of FAILOVER between two states.
pub(super) fn of_replicas(before: &Facts, after: &Facts) {
    match (before.failover == NO_FAILOVER, after.failover == NO_FAILOVER) {
        (true, false) => note(Kind::Change, "A failover has begun, by the command FAILOVER."),
        (false, true) if after.upstream.is_none() => note(Kind::Trouble, "The failover was aborted."),
        (false, true) => note(Kind::Success, "The failover has succeeded."),
        _ => {}
    }
    if before.replicas.iter().map(state).eq(after.replicas.iter().map(state)) {
        return;
    }
    for gone in before.replicas.iter().filter(|old| after.replicas.iter().all(|new| state(new).0 != state(old).0)) {
        note(Kind::Trouble, format!("The replica {}:{} has disconnected.", gone.ip, gone.port));
    }
    for replica in after.replicas.iter().filter(|new| before.replicas.iter().all(|old| state(old) != state(new))) {
        let ReplicaFacts { ip, port, .. } = replica;
        match replica.is_online {
            true => note(Kind::Success, format!("The replica {ip}:{port} is online.")),
            false => note(Kind::Change, format!("A full synchronization of the replica {ip}:{port} has begun.")),
        }
    }
}

/// A replica's address, and whether it is online.
fn state(replica: &ReplicaFacts) -> ((&str, u16), bool) {
    ((&replica.ip, replica.port), replica.is_online)
}

/// Notes those of a Sentinel's published events that concern a primary.
pub(super) fn of_sentinel(name: &str, text: &str) {
    match (name, &text.split(' ').collect::<Vec<_>>()[..]) {
        ("+switch-master", [group @ .., old_host, old_port, host, port]) => {
            let group = group.join(" ");
            note(Kind::Change, format!("Failover of {group}: {host}:{port} has replaced the primary {old_host}:{old_port}."));
        }
        ("+sdown", ["master", group @ .., host, port]) => {
            note(Kind::Trouble, format!("The primary of {}, {host}:{port}, has stopped answering.", group.join(" ")));
        }
        ("-sdown", ["master", group @ .., host, port]) => {
            note(Kind::Success, format!("The primary of {}, {host}:{port}, answers again.", group.join(" ")));
        }
        (_, ["master", group @ .., _, _]) if name.starts_with("-failover-abort-") => {
            let why = name.trim_start_matches("-failover-abort-");
            note(Kind::Trouble, format!("This Sentinel has aborted a failover of {}: {why}.", group.join(" ")));
        }
        ("+tilt", _) => note(Kind::Trouble, "The Sentinel has entered TILT mode."),
        _ => {}
    }
}
