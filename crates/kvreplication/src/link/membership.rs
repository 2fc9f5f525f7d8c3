//! The link's rules under `replication-commit majority`: it accepts only the group's history, and acknowledges without being
//! asked.

use super::{Link, Output, State, handshake, notice};
use crate::history::{Offset, ReplId};
use crate::majority::member::{Ack, Source};

/// The primaries from which the link accepts data.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum Trust {
    #[default]
    Any,
    Only(Source),
    /// The link stays down.
    Nobody,
}

#[derive(Default)]
pub(super) struct Membership {
    pub trust: Trust,
    /// The last round that the leader has sent on this connection.
    pub round: u64,
    /// The last acknowledgement sent on this connection, with the round that it answered. `None`: none was sent yet, so the
    /// leader sends no rounds yet.
    pub sent: Option<(Ack, u64)>,
}

impl Link {
    pub fn trust(&self) -> Trust {
        self.membership.trust
    }

    /// Whether [`Input::Vouch`](super::Input::Vouch) would tell the leader anything new.
    pub fn owes(&self, ack: Ack) -> bool {
        self.is_up() && self.membership.sent != Some((ack, self.membership.round))
    }

    pub(super) fn vouch(&mut self, ack: Ack, out: &mut Vec<Output>) {
        if self.owes(ack) {
            self.membership.sent = Some((ack, self.membership.round));
            let word = format!("{}:{}:{}:{}:{}", ack.id.0, ack.term, ack.offset, self.membership.round, u8::from(ack.promises));
            out.push(Output::Send(handshake::command(&[
                b"REPLCONF",
                b"ACK",
                self.applied.to_string().as_bytes(),
                b"MEMBER",
                word.as_bytes(),
            ])));
        }
    }

    pub(super) fn restrict(&mut self, now: i64, trust: Trust, out: &mut Vec<Output>) {
        self.membership.trust = trust;
        let goes_on = match &self.state {
            State::None => true,
            State::Connect => false,
            State::Connecting | State::Handshake(_) => trust != Trust::Nobody,
            State::Transfer(transfer) | State::Loading(transfer) => self.trusts(transfer.history()),
            State::Connected => self.trusts(self.position.map(|position| position.id)),
        };
        match &mut self.state {
            _ if goes_on => {}
            // The node's former data is gone already, so the load continues and only the connection is closed.
            State::Loading(transfer) => {
                transfer.is_cut_off = true;
                out.push(Output::Close);
            }
            State::Connected => self.lost(now, out),
            _ => {
                self.hang_up(out);
                self.connect(now, "Connecting to MASTER", "", out);
            }
        }
    }

    fn trusts(&self, history: Option<ReplId>) -> bool {
        match self.trust() {
            Trust::Any => true,
            Trust::Only(source) => history == Some(source.history),
            Trust::Nobody => false,
        }
    }

    /// Disconnects and returns true unless the reply to PSYNC offers the trusted source's history. Another process may be at the
    /// source's address by now, with less of that history.
    pub(super) fn declines(&mut self, reply: &str, out: &mut Vec<Output>) -> bool {
        let Trust::Only(source) = self.trust() else { return false };
        let own = self.position.filter(|own| own.id == source.history).map_or(Offset(0), |own| own.offset);
        let is_right = match reply.split(' ').collect::<Vec<_>>()[..] {
            ["+CONTINUE", id] => source.history.is(id.as_bytes()) && self.position.is_some(),
            ["+FULLRESYNC", id, offset] => {
                source.history.is(id.as_bytes()) && offset.parse().is_ok_and(|offset| Offset(offset) >= source.offset.max(own))
            }
            _ => false,
        };
        if !is_right {
            notice(out, &format!("Master does not offer the group's history, will try later: {}", reply.escape_debug()));
            self.failure = Some(format!("Master does not offer the group's history: {}", reply.escape_debug()));
            self.hang_up(out);
        }
        !is_right
    }
}
