//! Agreement among Sentinels: whether a quorum of them considers a primary down.

use super::Name;
use super::context::Context;
use super::failover::State;
use super::group::Group;
use super::instance::Member;
use super::link::Question;
use kvmachine::Level;
use kvmachine::wire::Reply;

/// Another Sentinel's reply is valid for this many ask periods.
const VALID_PERIODS: i64 = 5;
/// Ask interval until the quorum is reached: Sentinels notice a failure within milliseconds of each other, and each has to wait
/// for the last.
const ASK_SOON_MS: i64 = 100;

impl Group {
    /// Updates the objectively down state, which needs this Sentinel and enough others to reach the quorum.
    pub(crate) fn look_whether_agreed(&mut self, context: &mut Context) {
        let votes = 1 + self.sentinels.values().filter(|sentinel| sentinel.says_down).count() as u64;
        let is_down = self.primary.down.is_down && votes >= self.options.quorum;
        if is_down && !self.down.is_down {
            self.down.begin(context.now);
            let quorum = format!("#quorum {votes}/{}", self.options.quorum);
            self.event(Level::Warning, "+odown", &Member::Primary, &quorum, context);
        } else if !is_down && self.down.is_down {
            self.down.is_down = false;
            self.event(Level::Warning, "-odown", &Member::Primary, "", context);
        }
    }

    /// Asks the other Sentinels whether the primary is down for them, and for their votes if this one wants to lead a failover. `at_once`: without
    /// regard to when they were last asked.
    pub(crate) fn ask_others(&mut self, at_once: bool, context: &mut Context) {
        let (now, period_ms) = (context.now, context.timing.ask_period);
        for sentinel in self.sentinels.values_mut() {
            if now - sentinel.answered_ms > period_ms * VALID_PERIODS {
                (sentinel.says_down, sentinel.vote) = (false, None);
            }
        }
        let needs_votes = self.failover.is_coordinated && self.failover.state == State::WaitStart;
        if !self.primary.down.is_down && !needs_votes {
            return;
        }
        let is_settling = !self.down.is_down && now - self.primary.down.since_ms < period_ms * VALID_PERIODS;
        let pause_ms = if is_settling { ASK_SOON_MS.min(period_ms) } else { period_ms };
        let is_due = |asked_ms: i64| at_once || now - asked_ms >= pause_ms;
        let due: Vec<Name> =
            self.sentinels.iter().filter(|(_, other)| is_due(other.asked_ms)).map(|(run_id, _)| run_id.clone()).collect();
        let (address, id) = (&self.primary.address, context.id.clone());
        let (host, port) = (address.shown(context.options.announce_hostnames).to_owned(), address.port.to_string());
        let (candidate, wanted_epoch) = if self.failover.state == State::None { ("*", 0) } else { (&*id, self.failover.epoch) };
        let epoch = if wanted_epoch == 0 { context.epoch } else { wanted_epoch }.to_string();
        let words = ["SENTINEL", "is-master-down-by-addr", &host, &port, &epoch, candidate].map(str::as_bytes);
        let question =
            Question::IsPrimaryDown { epoch: wanted_epoch, switches: self.switches, down_since_ms: self.primary.down.since_ms };
        for run_id in due {
            let member = Member::Sentinel(run_id.clone());
            let is_connected = self.instance(&member).is_some_and(|instance| !context.links.of(instance.link).is_disconnected);
            if is_connected
                && self.ask(&member, &words, question, context)
                && let Some(sentinel) = self.sentinels.get_mut(&run_id)
            {
                sentinel.asked_ms = now;
            }
        }
    }

    /// Handles another Sentinel's reply: whether it considers the primary down, and its vote with the vote's epoch. `epoch`: the
    /// epoch for which its vote was requested. `down_since_ms`: the start of the outage that the request was about. A reply about
    /// an earlier outage does not count for the current one: Sentinels that saw the primary in between may have extended its
    /// lease.
    pub(crate) fn take_opinion(
        &mut self,
        member: &Member,
        epoch: u64,
        down_since_ms: i64,
        reply: &Reply<'_>,
        context: &mut Context,
    ) {
        let Member::Sentinel(run_id) = member else { return };
        let Reply::Array(fields) = reply else { return };
        let [Reply::Integer(is_down), Reply::Bulk(leader), Reply::Integer(vote_epoch)] = fields[..] else { return };
        let is_same_failure = self.primary.down.is_down && self.primary.down.since_ms == down_since_ms;
        let Some(sentinel) = self.sentinels.get_mut(run_id) else { return };
        sentinel.answered_ms = context.now;
        sentinel.says_down = is_down == 1 && is_same_failure;
        sentinel.answered_epoch = epoch;
        let (Ok(leader), Ok(epoch)) = (std::str::from_utf8(leader), u64::try_from(vote_epoch)) else { return };
        if leader != "*" {
            if sentinel.vote_epoch != epoch {
                context.log(Level::Warning, format!("{run_id} voted for {leader} {epoch}"));
            }
            (sentinel.vote, sentinel.vote_epoch) = (Some(Name::from(leader)), epoch);
        }
    }

    /// Returns the number of reachable Sentinels including this one, whether they reach the quorum, and whether they form a
    /// majority.
    pub(crate) fn usable(&self) -> (u64, bool, bool) {
        let usable = 1 + self.sentinels.values().filter(|sentinel| !sentinel.instance.down.is_down).count() as u64;
        (usable, usable >= self.options.quorum, usable >= self.majority())
    }

    /// The size of a majority of all known Sentinels, which a leader needs in votes.
    pub(crate) fn majority(&self) -> u64 {
        (self.sentinels.len() as u64).div_ceil(2) + 1
    }
}
