//! SENTINEL FAILOVER … COORDINATED: the primary hands its role to a replica with its FAILOVER command, so no write is lost.
//!
//! ```text
//! election ─▶ primary: CLIENT PAUSE WRITE, FAILOVER TO ─▶ the replica is a primary ─▶ both: CLIENT KILL, CLIENT UNPAUSE
//!                         │ refused, too late, or a node is down
//!                         └─▶ primary: FAILOVER ABORT, CLIENT UNPAUSE
//! ```
//!
//! The election keeps the other Sentinels from starting a failover of their own meanwhile. FAILOVER pauses writes only until the
//! roles have changed; the longer CLIENT PAUSE holds the writers until they are disconnected, so they look up the new primary
//! instead of getting READONLY. Both expire with `failover-timeout`, in case this Sentinel dies.

use super::context::Context;
use super::failover::State;
use super::group::Group;
use super::instance::Member;
use super::link::Question;
use kvmachine::Level;
use kvmachine::wire::Reply;

const ABORTED: &str = "-failover-abort-master-timeout";

impl Group {
    /// Orders the primary to hand over to the selected replica. Returns false if the primary is disconnected.
    pub(crate) fn order_handover(&mut self, context: &mut Context) -> bool {
        let Some(replica) = self.promoted() else { return false };
        // FAILOVER compares the text with the address under which the primary lists the replica.
        let (host, port) = (replica.address.host.as_bytes(), replica.address.port.to_string());
        let timeout = self.options.failover_timeout_ms.to_string();
        let commands: [&[&[u8]]; 2] = [
            &[b"CLIENT", b"PAUSE", timeout.as_bytes(), b"WRITE"],
            &[b"FAILOVER", b"TO", host, port.as_bytes(), b"TIMEOUT", timeout.as_bytes()],
        ];
        self.transact(&Member::Primary, &commands, Question::Handover, context)
    }

    /// Handles the reply to the EXEC of [`Group::order_handover`].
    pub(crate) fn take_handover_reply(&mut self, reply: &Reply<'_>, context: &mut Context) {
        let replies = match reply {
            Reply::Array(replies) => replies,
            reply => std::slice::from_ref(reply),
        };
        let Some(Reply::Error(why)) = replies.iter().find(|reply| matches!(reply, Reply::Error(_))) else { return };
        if self.is_handing_over() {
            context.log(Level::Warning, format!("The master of {} refuses to hand over: {}", self.name, why.escape_ascii()));
            self.abort_handover(context);
        }
    }

    /// Gives up if the time is over or one of the two nodes is down.
    pub(crate) fn watch_handover(&mut self, context: &mut Context) {
        let is_late = context.now - self.failover.since_ms > self.options.failover_timeout_ms;
        if is_late || self.primary.down.is_down || self.promoted().is_none_or(|replica| replica.down.is_down) {
            self.abort_handover(context);
        }
    }

    fn abort_handover(&mut self, context: &mut Context) {
        self.ask(&Member::Primary, &[b"FAILOVER", b"ABORT"], Question::Order, context);
        self.ask(&Member::Primary, &[b"CLIENT", b"UNPAUSE"], Question::Order, context);
        self.abort(ABORTED, context);
        // This attempt must not delay the replacement of a primary that really fails.
        self.failover.again_ms = Some(context.now);
    }

    /// Whether the primary was ordered to hand over, and the replica is not known to have taken over.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.failover.is_coordinated && self.failover.state == State::WaitPromotion
    }

    /// Whether a member's writes are paused by this Sentinel. A PUBLISH would wait there, and so would every later command on the
    /// connection, including CLIENT UNPAUSE.
    pub(crate) fn has_paused(&self, member: &Member) -> bool {
        *member == Member::Primary && (self.is_handing_over() || self.failover.unreleased.contains(member))
    }

    /// Has both nodes store their new roles and disconnect their clients. Repeats the order if a connection was lost.
    pub(crate) fn release_clients(&mut self, context: &mut Context) {
        let mut members = std::mem::take(&mut self.failover.unreleased);
        members.retain(|member| self.instance(member).is_some_and(|instance| !instance.down.is_down));
        for member in &members {
            if self.instance(member).is_some_and(|instance| !context.links.of(instance.link).awaits(Question::Release)) {
                let commands: [&[&[u8]]; 4] = [
                    &[b"CONFIG", b"REWRITE"],
                    &[b"CLIENT", b"KILL", b"TYPE", b"normal"],
                    &[b"CLIENT", b"KILL", b"TYPE", b"pubsub"],
                    &[b"CLIENT", b"UNPAUSE"],
                ];
                self.transact(member, &commands, Question::Release, context);
            }
        }
        self.failover.unreleased = members;
    }

    /// Handles the reply to the EXEC of [`Group::release_clients`].
    pub(crate) fn take_release_reply(&mut self, member: &Member, reply: &Reply<'_>, context: &mut Context) {
        if matches!(reply, Reply::Error(_)) {
            // The node has refused the whole transaction, for example because CONFIG is disabled.
            self.ask(member, &[b"CLIENT", b"UNPAUSE"], Question::Order, context);
        }
        self.failover.unreleased.retain(|other| other != member);
    }
}
