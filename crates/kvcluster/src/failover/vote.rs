//! A primary votes once per epoch, and waits two node timeouts before voting for a different replica of the same primary.

use crate::bus::Bus;
use crate::output::Outbox;
use crate::packet::{Body, Head, Kind};
use crate::topology::NodeKey;
use crate::view::View;
use kvmachine::Level;

/// After voting, a primary refuses other replicas of the same primary for this many node timeouts.
const VOTE_TIMEOUTS: i64 = 2;

/// A replica asks for this node's vote.
pub(crate) fn answer_request(view: &mut View, bus: &mut Bus, out: &mut Outbox, candidate: NodeKey, head: &Head) {
    if !view.topology.own().is_voter() {
        return;
    }
    let id = view.topology.get(candidate).id;
    let name = view.topology.get(candidate).label();
    match objection(view, candidate, head) {
        Some(why) => {
            out.log(Level::Warning, format!("Failover auth denied to {name}: {why}"));
            // A primary that has failed cannot tell its last epoch itself.
            if let Some(((_, owner), link)) = view.newer_owner(candidate, head).zip(view.topology.get(candidate).link) {
                bus.send_update(view, out, link, owner);
            }
        }
        None => {
            assert!(!view.has_voted(), "a primary votes once in an epoch");
            view.note_vote();
            if let Some(primary) = view.topology.get(candidate).primary {
                let now = view.now();
                let node = view.topology.get_mut(primary);
                node.voted_ms = now;
                node.voted_for = Some(id);
            }
            view.changed(out);
            out.log(Level::Warning, format!("Failover auth granted to {name} for epoch {}", view.current_epoch()));
            if let Some(link) = view.topology.get(candidate).link {
                bus.send(view, out, link, Kind::Vote, Body::Nothing);
            }
        }
    }
}

fn objection(view: &View, candidate: NodeKey, head: &Head) -> Option<String> {
    let epoch = view.current_epoch();
    if head.current_epoch < epoch {
        return Some(format!("reqEpoch ({}) < curEpoch({epoch})", head.current_epoch));
    }
    if view.has_voted() {
        return Some(format!("already voted for epoch {epoch}"));
    }
    let node = view.topology.get(candidate);
    if node.is_primary() {
        return Some("it is a master node".to_owned());
    }
    let Some(primary) = node.primary.map(|primary| view.topology.get(primary)) else {
        return Some("I don't know its master".to_owned());
    };
    if (primary.is_member || (primary.id == view.own_id() && view.is_in_group())) && !head.is_of_member {
        return Some("it is no member (replication-commit majority)".to_owned());
    }
    if !primary.has_failed() && !head.is_forced {
        return Some("its master is up".to_owned());
    }
    let pause_ms = view.timeout_ms() * VOTE_TIMEOUTS - (view.now() - primary.voted_ms);
    if pause_ms > 0 && primary.voted_for != Some(node.id) {
        return Some(format!("can't vote about this master before {pause_ms} milliseconds"));
    }
    let (slot, owner) = view.newer_owner(candidate, head)?;
    Some(format!("slot {} epoch ({}) > reqEpoch ({})", slot.0, view.topology.get(owner).config_epoch, head.config_epoch))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config_file;

    #[test]
    fn a_vote_is_given_once_in_an_epoch_and_to_a_sibling_only_after_a_pause() {
        let [own, failed, first, second] = [0, 1, 2, 3].map(|number| format!("{number:040}"));
        let file = [
            format!("{own} 10.0.0.1:1 myself,master - 0 0 1 connected 0"),
            format!("{failed} 10.0.0.2:1 master,fail - 0 0 2 connected 1"),
            format!("{first} 10.0.0.3:1 slave {failed} 0 0 2 connected"),
            format!("{second} 10.0.0.4:1 slave {failed} 0 0 2 connected"),
            "vars currentEpoch 3".to_owned(),
        ];
        let now = 1_000_000;
        let out = &mut Outbox::default();
        let bus = &mut Bus::default();
        let view = &mut View::new(out, now, 1, Default::default(), config_file::read(now, &file.join("\n")).unwrap());
        let [_, first, second] = view.topology.others()[..] else { panic!("three other nodes") };

        answer_request(view, bus, out, first, &bus.head(view));
        assert_eq!(objection(view, first, &bus.head(view)).unwrap(), "already voted for epoch 3");
        view.next_epoch(out);
        assert_eq!(objection(view, first, &bus.head(view)), None);
        assert!(objection(view, second, &bus.head(view)).unwrap().starts_with("can't vote about this master"));
        view.set_time(now + VOTE_TIMEOUTS * view.timeout_ms());
        assert_eq!(objection(view, second, &bus.head(view)), None);
    }
}
