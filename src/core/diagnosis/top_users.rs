//! The most active users in a span of time, by several measures, and the totals of all users.

use crate::acl::{UserId, Users};
use crate::core::usage::{Usage, UsageByUser};
use kvshard::keyspace::census::ShortName;
use std::cmp::Reverse;

/// So many users are kept for each measure.
const USERS_MAX: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Measure {
    Nanos,
    Commands,
    /// Bytes in both directions.
    Traffic,
    Errors,
    /// Bytes by which the data has grown, and the part of those bytes that came while the memory was full.
    Growth,
    Displacing,
}

/// By [`Measure`].
#[derive(Clone, Copy, Default)]
struct Amounts([u64; 6]);

#[derive(Clone, Default)]
pub(crate) struct TopUsers {
    /// With their names, which outlast a deleted user.
    users: Vec<(ShortName, Amounts)>,
    all: Amounts,
}

impl Amounts {
    fn of(usage: &Usage) -> Amounts {
        let growth = usage.added_bytes.saturating_sub(usage.freed_bytes);
        let traffic = usage.bytes_in + usage.bytes_out;
        Amounts([usage.nanos, usage.commands, traffic, usage.errors, growth, growth.min(usage.displacing_bytes)])
    }

    fn add(&mut self, other: Amounts) {
        for (sum, part) in self.0.iter_mut().zip(other.0) {
            *sum += part;
        }
    }
}

impl TopUsers {
    /// Empty on a node with one user, whose name would tell nothing.
    pub(crate) fn of(period: &UsageByUser, users: &Users) -> TopUsers {
        let mut top = TopUsers::default();
        if users.iter().len() == 1 {
            return top;
        }
        let mut amounts: Vec<(UserId, Amounts)> = period.iter().map(|(user, usage)| (*user, Amounts::of(usage))).collect();
        for (_, part) in &amounts {
            top.all.add(*part);
        }
        keep_greatest(&mut amounts);
        top.users.extend(amounts.into_iter().filter_map(|(id, amounts)| Some((ShortName::of(&users.by_id(id)?.name), amounts))));
        top
    }

    pub(super) fn add(&mut self, other: &TopUsers) {
        self.all.add(other.all);
        for (name, amounts) in &other.users {
            match self.users.iter_mut().find(|(known, _)| known == name) {
                Some((_, sum)) => sum.add(*amounts),
                None => self.users.push((*name, *amounts)),
            }
        }
        keep_greatest(&mut self.users);
    }

    /// The user with the greatest amount, and that amount.
    pub(crate) fn first(&self, measure: Measure) -> Option<(ShortName, u64)> {
        self.users.iter().map(|(name, amounts)| (*name, amounts.0[measure as usize])).max_by_key(|(_, amount)| *amount)
    }

    /// An upper bound of a user's amount. For a user that is not kept, the bound is the total less the amounts of the kept users.
    pub(crate) fn at_most(&self, user: ShortName, measure: Measure) -> u64 {
        let amount = |(_, amounts): &(ShortName, Amounts)| amounts.0[measure as usize];
        let rest = || self.of_all(measure).saturating_sub(self.users.iter().map(amount).sum());
        self.users.iter().find(|(name, _)| *name == user).map_or_else(rest, amount)
    }

    pub(crate) fn of_all(&self, measure: Measure) -> u64 {
        self.all.0[measure as usize]
    }
}

/// Keeps the users that are among the greatest by some measure.
fn keep_greatest<T: Ord + Copy>(users: &mut Vec<(T, Amounts)>) {
    if users.len() <= USERS_MAX {
        return;
    }
    let mut kept = Vec::new();
    for measure in 0..Amounts::default().0.len() {
        users.select_nth_unstable_by_key(USERS_MAX, |(user, amounts)| (Reverse(amounts.0[measure]), *user));
        kept.extend(users[..USERS_MAX].iter().filter(|(_, amounts)| amounts.0[measure] > 0).map(|(user, _)| *user));
    }
    users.retain(|(user, _)| kept.contains(user));
    users.sort_unstable_by_key(|(user, _)| *user);
    users.shrink_to_fit();
}
