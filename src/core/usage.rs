//! Each user's use of one core.
//!
//! A command pays nothing for this. The core's totals of commands, time and errors grow anyway, and one user at a time is *charged*:
//! when the core turns to another user's work, the growth since the last turn goes to the former. Bytes are added once for a run of
//! commands, and once for a send.
//!
//! The sums of the present second are in a small table that is indexed by the user's id, so a turn to another user costs no hash
//! lookup. They move into a map once a second, or when two users need one bucket. Deleted users are forgotten.

use crate::acl::{UserId, Users};
use hashbrown::HashMap;
use kvheap::Account;

/// Users that were created one after another share no bucket, up to this number.
const BUCKETS: usize = 256;

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Usage {
    pub commands: u64,
    /// The time for which the commands have run. The time of the commands in a script or transaction counts once.
    pub nanos: u64,
    pub errors: u64,
    /// Bytes of requests, and of replies and messages.
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// The bytes by which runs of commands have made the data grow, and shrink.
    pub added_bytes: u64,
    pub freed_bytes: u64,
    /// The part of `added_bytes` that came while the memory was full.
    pub displacing_bytes: u64,
    pub logins: u64,
}

/// The core's running totals that are divided among the users.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Totals {
    pub commands: u64,
    pub nanos: u64,
    pub errors: u64,
}

pub(crate) type UsageByUser = HashMap<UserId, Usage>;

#[derive(Clone, Debug)]
pub(crate) struct Ledger {
    charged: UserId,
    /// The core's totals when the charged user was last given its part.
    settled: Totals,
    /// The present period's sums, and the sums that have had to leave their bucket.
    buckets: Box<[(UserId, Usage); BUCKETS]>,
    displaced: UsageByUser,
    /// The sums of the periods before.
    earlier: UsageByUser,
}

impl Usage {
    /// A script that is rolled back takes its commands back, perhaps in a later period. So a part can be negative, and sums wrap.
    pub(crate) fn add(&mut self, other: &Usage) {
        self.commands = self.commands.wrapping_add(other.commands);
        self.nanos = self.nanos.wrapping_add(other.nanos);
        self.errors = self.errors.wrapping_add(other.errors);
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
        self.added_bytes += other.added_bytes;
        self.freed_bytes += other.freed_bytes;
        self.displacing_bytes += other.displacing_bytes;
        self.logins += other.logins;
    }

    /// Replaces negative sums by 0.
    fn clamped(self) -> Usage {
        let clamp = |sum: u64| sum.cast_signed().max(0).cast_unsigned();
        Usage { commands: clamp(self.commands), nanos: clamp(self.nanos), errors: clamp(self.errors), ..self }
    }
}

impl Default for Ledger {
    fn default() -> Ledger {
        Ledger {
            charged: UserId::NOBODY,
            settled: Totals::default(),
            buckets: Box::new([Default::default(); BUCKETS]),
            displaced: HashMap::new(),
            earlier: HashMap::new(),
        }
    }
}

impl Ledger {
    #[inline(always)]
    pub(crate) fn charged(&self) -> UserId {
        self.charged
    }

    /// The user's sums of the present period.
    #[inline(always)]
    pub(crate) fn of(&mut self, user: UserId) -> &mut Usage {
        let bucket = &mut self.buckets[user.0 as usize % BUCKETS];
        if bucket.0 != user {
            displace(std::mem::replace(bucket, (user, Usage::default())), &mut self.displaced);
        }
        &mut bucket.1
    }

    /// Gives the charged user the growth of the totals, and charges `next` from now on.
    #[inline]
    pub(super) fn settle(&mut self, totals: Totals, next: UserId) {
        let before = std::mem::replace(&mut self.settled, totals);
        let user = std::mem::replace(&mut self.charged, next);
        let usage = self.of(user);
        usage.commands = usage.commands.wrapping_add(totals.commands.wrapping_sub(before.commands));
        usage.nanos = usage.nanos.wrapping_add(totals.nanos.wrapping_sub(before.nanos));
        usage.errors = usage.errors.wrapping_add(totals.errors.wrapping_sub(before.errors));
    }

    /// Returns the present period's sums, and begins the next period. Call this after [`Ledger::settle`].
    pub(super) fn end_period(&mut self, users: &Users) -> UsageByUser {
        let _account = Account::Other.enter();
        let mut period = std::mem::take(&mut self.displaced);
        for bucket in self.buckets.iter_mut() {
            displace(std::mem::take(bucket), &mut period);
        }
        for (user, usage) in &mut period {
            self.earlier.entry(*user).or_default().add(usage);
            *usage = usage.clamped();
        }
        // This core may not have heard of the newest users yet.
        if self.earlier.len() > users.iter().len() {
            self.earlier.retain(|user, _| !users.has_deleted(*user));
            self.earlier.shrink_to_fit();
        }
        period
    }

    /// The sums since the start, or since CONFIG RESETSTAT. Call this after [`Ledger::settle`].
    pub(super) fn sums(&self) -> UsageByUser {
        let mut sums = self.earlier.clone();
        for part in self.buckets.iter().copied().chain(self.displaced.iter().map(|(user, usage)| (*user, *usage))) {
            displace(part, &mut sums);
        }
        for usage in sums.values_mut() {
            *usage = usage.clamped();
        }
        sums
    }
}

#[cold]
fn displace((user, usage): (UserId, Usage), to: &mut UsageByUser) {
    if user != UserId::NOBODY && usage != Usage::default() {
        let _account = Account::Other.enter();
        to.entry(user).or_default().add(&usage);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::{Commands, Unknown};
    use std::sync::Arc;

    fn commands(commands: u64) -> Totals {
        Totals { commands, ..Totals::default() }
    }

    #[test]
    fn users_that_share_a_bucket_keep_their_sums() {
        let pair = [UserId(3), UserId(3 + BUCKETS as u64)];
        let mut ledger = Ledger::default();
        let mut total = 0;
        for turn in 0..10 {
            ledger.settle(commands(total), pair[turn % 2]);
            total += [1, 100][turn % 2];
        }
        ledger.settle(commands(total), UserId::NOBODY);
        assert_eq!(pair.map(|user| ledger.sums()[&user].commands), [5, 500]);
    }

    #[test]
    fn commands_can_be_taken_back_in_a_later_period() {
        let users = Users::new(Arc::new(Commands::new(&[])), b"", Unknown::Refused);
        let user = users.default_user().id;
        let mut ledger = Ledger::default();
        ledger.settle(commands(0), user);
        ledger.settle(commands(7), user);
        assert_eq!(ledger.end_period(&users)[&user].commands, 7);
        ledger.settle(commands(2), user);
        assert_eq!(ledger.end_period(&users)[&user].commands, 0);
        assert_eq!(ledger.sums()[&user].commands, 2);
    }

    #[test]
    fn deleted_users_take_no_memory() {
        let mut users = Users::new(Arc::new(Commands::new(&[])), b"", Unknown::Refused);
        let mut ledger = Ledger::default();
        for _ in 0..1000 {
            users.set(b"lease", &[], false).unwrap();
            ledger.of(users.get(b"lease").unwrap().id).logins += 1;
            users.remove(b"lease");
            ledger.end_period(&users);
            assert!(ledger.sums().len() <= 1);
        }
    }
}
