//! FAILOVER: a primary makes one of its replicas the primary and follows it, without losing a write.
//!
//! ```text
//! none ─▶ writes are paused, a replica catches up ─▶ the node connects to it and sends PSYNC … FAILOVER ─▶ none
//!                │ ABORT, or the timeout without FORCE             │ ABORT, or the replica is behind or refuses
//! ```

use super::endpoint::{Endpoint, Output};
use super::history::Offset;
use super::link::{self, HandOver};
use super::majority::roster::MemberId;
use super::primary::facts::ReplicaFacts;
use super::primary::request::{integer, printable};
use kvmachine::{Address, Level};

/// `master_failover_state` when no failover is in progress.
pub const NO_FAILOVER: &str = "no-failover";

/// The arguments of FAILOVER.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ask {
    Abort,
    Begin { target: Option<Address>, force: bool, timeout_ms: Option<i64> },
}

/// A FAILOVER under way.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Failover {
    /// The replica that takes over; `None`: the first that has the whole stream.
    target: Option<Address>,
    /// The timeout's deadline, in milliseconds; `None`: no timeout.
    ends_at: Option<i64>,
    /// At the timeout `target` takes over even if it lacks a part of the stream.
    force: bool,
    /// Writes are paused, and all of them are in the stream.
    is_paused: bool,
    /// The offsets at which the last GETACK begins and ends; `None`: the replicas have not been asked yet.
    getack: Option<(Offset, Offset)>,
    /// The node is connecting to the target, which has not accepted yet.
    is_handing_over: bool,
    /// In a group: the member that is asked to campaign.
    successor: Option<MemberId>,
}

impl Ask {
    /// Parses the arguments after the command's name. An error is the reply's text without its code.
    pub fn parse(args: &[&[u8]]) -> Result<Ask, &'static str> {
        const NO_INTEGER: &str = "value is not an integer or out of range";
        if let [word] = args
            && word.eq_ignore_ascii_case(b"abort")
        {
            return Ok(Ask::Abort);
        }
        let (mut target, mut force, mut timeout_ms, mut rest) = (None, false, None, args);
        while let Some((word, behind)) = rest.split_first() {
            rest = match (&word.to_ascii_lowercase()[..], behind) {
                (b"timeout", [timeout, behind @ ..]) if timeout_ms.is_none() => {
                    let timeout = integer(timeout).ok_or(NO_INTEGER)?;
                    if timeout <= 0 {
                        return Err("FAILOVER timeout must be greater than 0");
                    }
                    timeout_ms = Some(timeout);
                    behind
                }
                (b"to", [host, port, behind @ ..]) if target.is_none() => {
                    let port = integer(port).ok_or(NO_INTEGER)?;
                    target = Some(Address { host: printable(host), port: u16::try_from(port).unwrap_or_default() });
                    behind
                }
                (b"force", behind) if !force => {
                    force = true;
                    behind
                }
                _ => return Err("syntax error"),
            };
        }
        Ok(Ask::Begin { target, force, timeout_ms })
    }
}

impl Endpoint {
    /// `master_failover_state`.
    pub fn failover_state(&self) -> &'static str {
        match &self.failover {
            None => NO_FAILOVER,
            Some(failover) if failover.is_handing_over => "failover-in-progress",
            Some(_) => "waiting-for-sync",
        }
    }

    /// Whether REPLICAOF is refused ("REPLICAOF not allowed while failing over.").
    pub fn is_failing_over(&self) -> bool {
        self.failover.is_some()
    }

    pub fn successor(&self) -> Option<MemberId> {
        self.failover.as_ref()?.successor
    }

    /// FAILOVER. An error is the reply's text without its code.
    pub fn fail_over(&mut self, now: i64, ask: Ask, out: &mut Vec<Output>) -> Result<(), &'static str> {
        let Ask::Begin { target, force, timeout_ms } = ask else {
            if self.failover.is_none() {
                return Err("No failover in progress.");
            }
            self.abort_failover(now, "Failover manually aborted", out);
            return Ok(());
        };
        if self.failover.is_some() {
            return Err("FAILOVER already in progress.");
        }
        if self.is_replica() {
            return Err("FAILOVER is not valid when server is a replica.");
        }
        if self.primary().replica_count() == 0 {
            return Err("FAILOVER requires connected replicas.");
        }
        if force && (timeout_ms.is_none() || target.is_none()) {
            return Err("FAILOVER with force option requires both a timeout and target HOST and IP.");
        }
        if !force && self.all_have_skipped(now, target.as_ref()) {
            return Err("FAILOVER target replica has skipped writes.");
        }
        if self.is_in_group() && self.member_at(now, target.as_ref()).is_none() {
            return Err("FAILOVER with replication-commit majority requires a member as its target.");
        }
        match &target {
            Some(target) => {
                let mut replicas = self.primary().replicas(now);
                let found = replicas.find(|facts| is_wanted(facts, Some(target)));
                if !found.ok_or("FAILOVER target HOST and PORT is not a replica.")?.is_online {
                    return Err("FAILOVER target replica is not online.");
                }
                notice(out, format!("FAILOVER requested to {target}."));
            }
            None => notice(out, "FAILOVER requested to any replica.".to_owned()),
        }
        let ends_at = timeout_ms.map(|timeout_ms| now.saturating_add(timeout_ms));
        // A PING would move the end of the stream away from a replica that has just reached it.
        self.primary_mut().holds_pings = ends_at.is_some();
        self.failover =
            Some(Failover { target, ends_at, force, is_paused: false, getack: None, is_handing_over: false, successor: None });
        out.push(Output::PauseWrites(true));
        Ok(())
    }

    /// The pause of [`Output::PauseWrites`] is in effect, and all writes were appended to the stream.
    pub fn writes_are_paused(&mut self) {
        if let Some(failover) = &mut self.failover {
            failover.is_paused = true;
        }
    }

    /// Hands over if a replica has the whole stream now; ends the failover if its time is up.
    pub(super) fn go_on_failing_over(&mut self, now: i64, out: &mut Vec<Output>) {
        let Some(failover) = self.failover.as_ref().filter(|failover| !failover.is_handing_over) else { return };
        if failover.ends_at.is_some_and(|ends_at| ends_at <= now) {
            let forced = failover.target.clone().filter(|_| failover.force);
            match forced {
                // A write that is still running would be acknowledged and then lost.
                Some(_) if !failover.is_paused => {}
                Some(target) => {
                    let line = format!("FAILOVER to {target} time out exceeded, failing over.");
                    self.hand_over(now, target, HandOver::Forced, line, out);
                }
                None => self.abort_failover(now, "Replica never caught up before timeout", out),
            }
            return;
        }
        if !failover.force && self.all_have_skipped(now, failover.target.as_ref()) {
            return self.abort_failover(now, "Replica has skipped writes", out);
        }
        if !failover.is_paused {
            return;
        }
        let (end, has_asked) = (self.offset(), failover.getack.is_some());
        // A replica answers GETACK with the offset at which that GETACK begins.
        let enough = failover.getack.filter(|(_, behind)| *behind == end).map_or(end, |(before, _)| before);
        let has_all = |facts: &ReplicaFacts| {
            let is_eligible = (facts.member.is_some() || !self.is_in_group())
                && is_wanted(facts, failover.target.as_ref())
                && (facts.skipped_writes == 0 || failover.force);
            facts.is_online && (enough..=end).contains(&facts.offset) && is_eligible
        };
        let found = self.primary().replicas(now).find(has_all);
        if let Some(target) = found.map(|facts| Address { host: facts.ip, port: facts.port }) {
            let line = format!("Failover target {target} is synced, failing over.");
            self.hand_over(now, target, HandOver::IfCaughtUp, line, out);
        } else if !has_asked {
            self.ask_for_acks(now, out);
        }
    }

    fn member_at(&self, now: i64, target: Option<&Address>) -> Option<MemberId> {
        self.primary().replicas(now).filter(|facts| is_wanted(facts, target)).find_map(|facts| facts.member)
    }

    /// Whether there are replicas that fit `target`, and each of them has skipped writes.
    fn all_have_skipped(&self, now: i64, target: Option<&Address>) -> bool {
        let wanted = self.primary().replicas(now).filter(|facts| is_wanted(facts, target));
        wanted.map(|facts| facts.skipped_writes).min().is_some_and(|fewest| fewest > 0)
    }

    /// Replicas acknowledge only once a second by themselves, and writes would be paused that long. They are asked twice, because an
    /// ACK with the offset before the first GETACK does not show that any GETACK has arrived.
    fn ask_for_acks(&mut self, now: i64, out: &mut Vec<Output>) {
        self.request_acks(now, out);
        let before = self.offset();
        self.request_acks(now, out);
        let behind = self.offset();
        if let Some(failover) = &mut self.failover {
            failover.getack = Some((before, behind));
        }
    }

    /// Follows the target and asks it to take over.
    fn hand_over(&mut self, now: i64, target: Address, how: HandOver, line: String, out: &mut Vec<Output>) {
        if self.is_in_group() {
            let Some(member) = self.member_at(now, Some(&target)) else {
                return self.abort_failover(now, "Failover target is gone", out);
            };
            if self.failover.as_mut().is_some_and(|failover| failover.successor.replace(member) != Some(member)) {
                notice(out, line);
            }
            return;
        }
        notice(out, line);
        if let Some(failover) = &mut self.failover {
            failover.is_handing_over = true;
            failover.target = Some(target.clone());
        }
        self.link_mut().hand_over = Some(how);
        self.replica_of(now, target, out);
    }

    /// The target has taken over, or `answer` says why it has not.
    pub(super) fn failover_answered(&mut self, now: i64, answer: Result<(), &str>, out: &mut Vec<Output>) {
        match answer {
            Ok(()) => self.end_failover(out),
            Err(why) => self.abort_failover(now, why, out),
        }
    }

    fn abort_failover(&mut self, now: i64, why: &str, out: &mut Vec<Output>) {
        let Some(failover) = self.failover.clone() else { return };
        match &failover.target {
            Some(target) => notice(out, format!("FAILOVER to {target} aborted: {why}")),
            None => notice(out, format!("FAILOVER to any replica aborted: {why}")),
        }
        self.end_failover(out);
        if failover.is_handing_over {
            self.step_link(now, link::Input::FailoverAborted, out);
        }
    }

    pub(super) fn end_failover(&mut self, out: &mut Vec<Output>) {
        self.link_mut().hand_over = None;
        self.primary_mut().holds_pings = false;
        if self.failover.take().is_some() {
            out.push(Output::PauseWrites(false));
        }
    }
}

/// Without a target, any replica is wanted.
fn is_wanted(facts: &ReplicaFacts, target: Option<&Address>) -> bool {
    target.is_none_or(|target| facts.ip.eq_ignore_ascii_case(&target.host) && facts.port == target.port)
}

fn notice(out: &mut Vec<Output>, line: String) {
    out.push(Output::Link(link::Output::Log(Level::Notice, line)));
}

#[cfg(test)]
mod tests {
    use super::super::endpoint::testing::{attach, lines, node, receive};
    use super::super::primary::{self, ReplicaId};
    use super::*;

    fn ask(text: &str) -> Result<Ask, &'static str> {
        Ask::parse(&text.split_ascii_whitespace().map(str::as_bytes).collect::<Vec<_>>())
    }

    fn begin(text: &str) -> Ask {
        ask(text).expect("well formed")
    }

    /// A primary with an online replica that has not acknowledged the whole stream.
    fn primary(out: &mut Vec<Output>) -> Endpoint {
        let mut node = node();
        attach(&mut node, 1, -1, out);
        node.step_replicas(0, primary::Input::SnapshotBegun { at: Offset(0) }, out);
        node.step_replicas(0, primary::Input::SnapshotDone { file_bytes: 0 }, out);
        node.append(0, b"*1\r\n$1\r\nx\r\n", out);
        node
    }

    fn ack(node: &mut Endpoint, out: &mut Vec<Output>) {
        let bytes = format!("REPLCONF ACK {}\r\n", node.offset());
        node.step_replicas(0, primary::Input::Received { replica: ReplicaId(1), bytes: bytes.as_bytes() }, out);
    }

    /// A replica's reply to `INFO replication`.
    fn info(offset: u64) -> String {
        let text = format!("# Replication\r\nrole:slave\r\nmaster_repl_offset:{offset}\r\nsecond_repl_offset:-1\r\n");
        format!("${}\r\n{text}\r\n", text.len())
    }

    fn asks_to_take_over(output: &Output) -> bool {
        matches!(output, Output::Link(link::Output::Send(bytes)) if bytes.ends_with(b"$8\r\nFAILOVER\r\n"))
    }

    #[test]
    fn what_it_can_be_asked() {
        let target = Some(Address { host: "h".to_owned(), port: 1 });
        assert_eq!(ask(""), Ok(Ask::Begin { target: None, force: false, timeout_ms: None }));
        assert_eq!(ask("to h 1 FORCE timeout 5"), Ok(Ask::Begin { target, force: true, timeout_ms: Some(5) }));
        assert_eq!(ask("ABORT"), Ok(Ask::Abort));
        for (text, error) in [
            ("to h x", "value is not an integer or out of range"),
            ("timeout 0", "FAILOVER timeout must be greater than 0"),
            ("to h", "syntax error"),
            ("force force", "syntax error"),
            ("abort now", "syntax error"),
        ] {
            assert_eq!(ask(text), Err(error), "{text}");
        }
    }

    #[test]
    fn what_is_refused() {
        let (mut alone, mut out) = (node(), Vec::new());
        assert_eq!(alone.fail_over(0, begin(""), &mut out), Err("FAILOVER requires connected replicas."));
        assert_eq!(alone.fail_over(0, Ask::Abort, &mut out), Err("No failover in progress."));
        let mut node = primary(&mut out);
        let both = "FAILOVER with force option requires both a timeout and target HOST and IP.";
        assert_eq!(node.fail_over(0, begin("force"), &mut out), Err(both));
        assert_eq!(node.fail_over(0, begin("to h 1"), &mut out), Err("FAILOVER target HOST and PORT is not a replica."));
        assert_eq!(node.fail_over(0, begin(""), &mut out), Ok(()));
        assert_eq!(node.fail_over(0, begin(""), &mut out), Err("FAILOVER already in progress."));
        assert_eq!(node.failover_state(), "waiting-for-sync");
    }

    #[test]
    fn it_hands_over_when_a_replica_has_everything() {
        let mut out = Vec::new();
        let mut node = primary(&mut out);
        node.fail_over(0, begin("timeout 5000"), &mut out).expect("granted");
        node.tick(10, &mut out);
        assert_eq!(node.failover_state(), "waiting-for-sync");
        ack(&mut node, &mut out);
        node.tick(15, &mut out);
        assert_eq!(node.failover_state(), "waiting-for-sync", "the shards may still write");
        node.writes_are_paused();
        out.clear();
        node.tick(20, &mut out);
        assert_eq!((node.failover_state(), node.is_replica()), ("failover-in-progress", true));
        assert!(lines(&out).contains(&"Failover target 10.0.0.9:7001 is synced, failing over."));
        node.step_link(0, link::Input::Connected, &mut out);
        out.clear();
        let replies = format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n{}", info(node.offset().0));
        receive(&mut node, &replies, &mut out);
        assert!(out.iter().any(asks_to_take_over));
        out.clear();
        receive(&mut node, &format!("+CONTINUE {}\r\n", "5a".repeat(20)), &mut out);
        assert_eq!((node.failover_state(), node.is_replica(), node.link().is_up()), ("no-failover", true, true));
        assert!(out.iter().any(|output| matches!(output, Output::PauseWrites(false))));
    }

    #[test]
    fn a_replica_that_lacks_a_command_does_not_take_over() {
        let mut out = Vec::new();
        let mut node = primary(&mut out);
        node.fail_over(0, begin("timeout 5000"), &mut out).expect("granted");
        node.writes_are_paused();
        node.tick(10, &mut out);
        assert_eq!(node.failover_state(), "waiting-for-sync");
        ack(&mut node, &mut out);
        node.tick(20, &mut out);
        assert_eq!(node.failover_state(), "failover-in-progress");
    }

    /// FAILOVER used to pause writes for up to a second, until the replica's next periodic ACK.
    #[test]
    fn the_replicas_are_asked_for_their_offsets_once() {
        const GETACK_BYTES: u64 = 37;
        let mut out = Vec::new();
        let mut node = primary(&mut out);
        let written = node.offset().0;
        node.fail_over(0, begin("timeout 5000"), &mut out).expect("granted");
        node.writes_are_paused();
        node.tick(10, &mut out);
        for (offset, state) in [(written, "waiting-for-sync"), (written + GETACK_BYTES, "failover-in-progress")] {
            assert_eq!(node.offset().0, written + 2 * GETACK_BYTES);
            let bytes = format!("REPLCONF ACK {offset}\r\n");
            node.step_replicas(0, primary::Input::Received { replica: ReplicaId(1), bytes: bytes.as_bytes() }, &mut out);
            node.tick(20, &mut out);
            assert_eq!(node.failover_state(), state);
        }
    }

    #[test]
    fn a_target_that_has_lost_what_it_acknowledged_does_not_take_over() {
        for (reply, is_asked) in [(info(0), false), ("-NOPERM not this user\r\n".to_owned(), true)] {
            let mut out = Vec::new();
            let mut node = primary(&mut out);
            node.fail_over(0, begin(""), &mut out).expect("granted");
            node.writes_are_paused();
            ack(&mut node, &mut out);
            node.tick(20, &mut out);
            node.step_link(20, link::Input::Connected, &mut out);
            receive(&mut node, &format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n{reply}"), &mut out);
            assert_eq!((out.iter().any(asks_to_take_over), node.is_replica()), (is_asked, is_asked), "{reply}");
        }
    }

    #[test]
    fn replicas_outlive_an_aborted_handover() {
        let mut out = Vec::new();
        let mut node = primary(&mut out);
        let id = node.primary().history().id();
        node.fail_over(0, begin(""), &mut out).expect("granted");
        node.writes_are_paused();
        ack(&mut node, &mut out);
        node.tick(20, &mut out);
        assert_eq!(node.failover_state(), "failover-in-progress");
        node.fail_over(30, Ask::Abort, &mut out).expect("granted");
        assert_eq!((node.is_replica(), node.primary().replica_count(), node.primary().history().id()), (false, 1, id));
        out.clear();
        node.append(40, b"*1\r\n$1\r\ny\r\n", &mut out);
        assert!(matches!(out[..], [Output::Replicas(primary::Output::Send { to: ReplicaId(1), .. })]));
    }

    #[test]
    fn it_stays_the_primary_when_nothing_comes_of_it() {
        let mut out = Vec::new();
        let mut node = primary(&mut out);
        node.fail_over(0, begin("timeout 50"), &mut out).expect("granted");
        out.clear();
        node.tick(50, &mut out);
        assert_eq!(lines(&out)[0], "FAILOVER to any replica aborted: Replica never caught up before timeout");
        node.fail_over(100, begin("to 10.0.0.9 7001 force timeout 50"), &mut out).expect("granted");
        out.clear();
        node.tick(150, &mut out);
        assert_eq!(node.failover_state(), "waiting-for-sync", "the shards may still write");
        node.writes_are_paused();
        out.clear();
        node.tick(150, &mut out);
        assert_eq!(lines(&out)[0], "FAILOVER to 10.0.0.9:7001 time out exceeded, failing over.");
        let mut about = primary::request::About { peer_ip: "10.0.0.8".to_owned(), ..Default::default() };
        about.psync2 = true;
        let request = primary::request::SyncRequest::Psync { id: b"?".to_vec(), offset: -1, failover: false };
        out.clear();
        node.step_replicas(150, primary::Input::Sync { replica: ReplicaId(5), about, request }, &mut out);
        let refused = "-NOMASTERLINK Can't SYNC while failing over\r\n";
        assert!(matches!(&out[0], Output::Replicas(primary::Output::Refuse { reply, .. }) if reply == refused));
        node.step_link(160, link::Input::Connected, &mut out);
        out.clear();
        receive(&mut node, "+PONG\r\n+OK\r\n+OK\r\n+OK\r\n-ERR no\r\n", &mut out);
        assert_eq!((node.failover_state(), node.is_replica()), ("no-failover", false));
        assert!(lines(&out).contains(&"FAILOVER to 10.0.0.9:7001 aborted: Failover target rejected psync request"));
    }
}
