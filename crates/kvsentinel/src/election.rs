//! Votes: one Sentinel leads a failover. Each votes once in an epoch, and a leader needs a majority of all Sentinels and as many votes as the quorum.

use super::Name;
use super::context::Context;
use super::group::Group;
use kvmachine::Level;
use std::collections::BTreeMap;

/// Maximum random delay added before a Sentinel that voted for another starts its own failover, milliseconds.
pub(crate) const DESYNC_MS: u64 = 1000;
/// Higher epochs are invalid: each election increments the epoch by only one.
pub(crate) const EPOCH_MAX: u64 = 1 << 62;

impl Group {
    /// Votes for `candidate` unless this Sentinel has voted in the epoch, or knows a later one. Returns the vote that counts, and its epoch.
    pub(crate) fn vote_for(&mut self, candidate: &str, epoch: u64, context: &mut Context) -> (Option<Name>, u64) {
        self.raise_epoch(epoch, context);
        if self.vote_epoch < epoch && context.epoch == epoch {
            self.vote = Some(Name::from(candidate));
            self.vote_epoch = context.epoch;
            // Persist the vote before announcing it, so that a restarted Sentinel does not vote again.
            context.save();
            self.plain_event(Level::Warning, "+vote-for-leader", format!("{candidate} {}", self.vote_epoch), context);
            if *candidate != *context.id {
                self.failover.began_ms = context.now + context.random.below(DESYNC_MS) as i64;
                self.failover.again_ms = None;
            }
        }
        (self.vote.clone(), self.vote_epoch)
    }

    /// Adopts an epoch reported by another Sentinel if it is newer.
    pub(crate) fn raise_epoch(&self, epoch: u64, context: &mut Context) {
        if epoch > context.epoch && epoch < EPOCH_MAX {
            context.epoch = epoch;
            context.save();
            self.plain_event(Level::Warning, "+new-epoch", epoch.to_string(), context);
        }
    }

    /// Whether this Sentinel is the leader for `epoch`. If it has not voted yet, it first votes for the leading candidate, or
    /// else for itself.
    pub(crate) fn is_leader(&mut self, epoch: u64, context: &mut Context) -> bool {
        let favourite = self.votes(epoch).into_iter().max_by_key(|(_, count)| *count).map(|(candidate, _)| candidate);
        let candidate = favourite.unwrap_or_else(|| context.id.clone());
        self.vote_for(&candidate, epoch, context);
        self.votes(epoch).get(&context.id).is_some_and(|own| *own >= self.votes_needed())
    }

    /// Whether no candidate can win this epoch any more although enough Sentinels are reachable, because several started at the
    /// same time.
    pub(crate) fn is_vote_split(&self, epoch: u64) -> bool {
        let open = self.sentinels.values().filter(|sentinel| sentinel.answered_epoch != epoch && !sentinel.instance.down.is_down);
        let most = self.votes(epoch).into_values().max().unwrap_or(0);
        let (_, has_quorum, has_majority) = self.usable();
        has_quorum && has_majority && most + (open.count() as u64) < self.votes_needed()
    }

    /// The votes known for each candidate, this Sentinel's own among them.
    fn votes(&self, epoch: u64) -> BTreeMap<Name, u64> {
        let others = self.sentinels.values().map(|sentinel| (&sentinel.vote, sentinel.vote_epoch));
        let mut votes = BTreeMap::new();
        for (vote, vote_epoch) in others.chain([(&self.vote, self.vote_epoch)]) {
            if let Some(candidate) = vote.as_ref().filter(|_| vote_epoch == epoch) {
                *votes.entry(candidate.clone()).or_default() += 1;
            }
        }
        votes
    }

    fn votes_needed(&self) -> u64 {
        self.majority().max(self.options.quorum)
    }
}
