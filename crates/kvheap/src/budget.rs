//! How much each [account](crate::account) may hold. The owner of an account asks here, and has its own answer at the budget.
//!
//! The data has `maxmemory`. The other accounts share the *headroom* beyond it, and each is sure of a part of that. Saves, the log
//! and the mesh only slow writers down, so they keep to their parts. The other answers end something, so those accounts also
//! borrow whatever nobody uses, the data's free room included. Their budgets shrink when the lenders grow.
//!
//! The [`BORROWERS`] can also take a *loan* of room that the data uses. It is theirs alone, and the data has to shrink by as much.

use crate::account::{ACCOUNTS, Account};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The budget of an account that has none. Sums of a few of these do not overflow.
pub const UNLIMITED: u64 = 1 << 60;

/// With less, a save or a load could not keep a disk busy.
pub const SAVES_BYTES_MIN: u64 = 4 << 20;

/// The accounts that can have a loan.
pub const BORROWERS: [Account; 2] = [Account::Clients, Account::Scripts];

static MAXMEMORY: AtomicU64 = AtomicU64::new(UNLIMITED);
static HEADROOM: AtomicU64 = AtomicU64::new(UNLIMITED);
static STARTUP: AtomicU64 = AtomicU64::new(0);
static STREAM: AtomicU64 = AtomicU64::new(0);
/// `maxmemory`, or the bytes that counted against it when it was set, if those were more.
static OVERDRAFT_BASE: AtomicU64 = AtomicU64::new(UNLIMITED);
static TIER_MAKES_ROOM: AtomicBool = AtomicBool::new(false);
static LOANS: [AtomicU64; ACCOUNTS] = [const { AtomicU64::new(0) }; _];

/// Sets the process's limits, bytes. Either may be [`UNLIMITED`].
pub fn set_limits(maxmemory: u64, headroom: u64) {
    if MAXMEMORY.swap(maxmemory.min(UNLIMITED), Relaxed) != maxmemory {
        end_loans(&BORROWERS);
        OVERDRAFT_BASE.store(maxmemory.min(UNLIMITED).max(counted()), Relaxed);
    }
    HEADROOM.store(headroom.min(UNLIMITED), Relaxed);
}

/// Takes the memory in use now for that of an empty node.
pub fn note_startup() {
    STARTUP.store(Balances::read().total(), Relaxed);
}

/// Bytes in use at [`note_startup`].
pub fn startup() -> u64 {
    STARTUP.load(Relaxed)
}

/// Says how many bytes of [`Account::Shared`] the replication stream refers to.
pub fn note_stream(bytes: u64) {
    STREAM.store(bytes, Relaxed);
}

/// Says whether the node has a tier with room, and values to move there.
pub fn note_tier(makes_room: bool) {
    // All cores call this often, and a store would take the cache line from the others.
    if tier_makes_room() != makes_room {
        TIER_MAKES_ROOM.store(makes_room, Relaxed);
    }
}

/// See [`note_tier`].
pub fn tier_makes_room() -> bool {
    TIER_MAKES_ROOM.load(Relaxed)
}

/// The bytes that count against `maxmemory`: the data, the loans, and as in Redis the empty node.
pub fn counted() -> u64 {
    Account::Data.bytes() + startup() + lent()
}

/// The sum of the loans, bytes.
#[inline]
pub fn lent() -> u64 {
    BORROWERS.into_iter().map(lent_to).sum()
}

/// An account's loan, bytes.
#[inline]
pub fn lent_to(account: Account) -> u64 {
    LOANS[account as usize].load(Relaxed)
}

/// Raises the loan of one of the [`BORROWERS`] until its budget is `wanted`, or the loans are half of the data's room. False, and
/// nothing changes, if the loan cannot grow or would leave the budget below `needed`.
pub fn borrow(account: Account, needed: u64, wanted: u64) -> bool {
    let loan = Balances::read().greater_loan(account, needed, wanted);
    loan.inspect(|loan| _ = LOANS[account as usize].fetch_max(*loan, Relaxed)).is_some()
}

/// Gives the data the room back that these accounts have borrowed.
pub fn end_loans(accounts: &[Account]) {
    for account in accounts {
        LOANS[*account as usize].store(0, Relaxed);
    }
}

/// Whether the data has grown beyond its limit by half of the headroom.
pub fn is_overdrawn() -> bool {
    is_limited() && counted() > OVERDRAFT_BASE.load(Relaxed) + lent() + headroom() / 2
}

#[inline]
pub fn headroom() -> u64 {
    HEADROOM.load(Relaxed)
}

/// Whether accounts other than the data have budgets.
#[inline]
pub fn is_limited() -> bool {
    headroom() < UNLIMITED
}

/// The bytes of which an account is sure.
#[inline]
pub fn share(account: Account) -> u64 {
    share_of(headroom(), account)
}

/// The parts add up to more than the whole, as they are hardly ever all in use.
#[inline]
fn share_of(headroom: u64, account: Account) -> u64 {
    match account {
        Account::Replication => headroom / 2,
        Account::Saves => (headroom / 4).max(SAVES_BYTES_MIN),
        Account::Clients | Account::Queries | Account::Scripts => headroom / 4,
        Account::Log | Account::Mesh => headroom / 8,
        Account::Data | Account::Other | Account::Shared => 0,
    }
}

/// The bytes by which an account may grow now. With limits it reads the counters of all threads.
pub fn room(account: Account) -> u64 {
    if is_limited() { Balances::read().room(account) } else { UNLIMITED }
}

/// Whether an account has used half of its own budget. What can wait or be forgotten leaves the other half to what cannot.
pub fn is_tight(account: Account) -> bool {
    is_limited() && {
        let balances = Balances::read();
        2 * balances.of(account) > balances.own_budget(account)
    }
}

/// All accounts and limits at one moment, bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Balances {
    bytes: [u64; ACCOUNTS],
    loans: [u64; ACCOUNTS],
    maxmemory: u64,
    headroom: u64,
    startup: u64,
}

impl Balances {
    pub fn read() -> Balances {
        let mut bytes = [0; ACCOUNTS];
        Account::SHOWN.into_iter().for_each(|account| bytes[account as usize] = account.bytes());
        let shared = Account::Shared.bytes();
        let in_stream = shared.min(STREAM.load(Relaxed));
        bytes[Account::Replication as usize] += in_stream;
        bytes[Account::Clients as usize] += shared - in_stream;
        bytes[Account::Shared as usize] = shared - in_stream;
        let loans = LOANS.each_ref().map(|loan| loan.load(Relaxed));
        Balances { bytes, loans, maxmemory: MAXMEMORY.load(Relaxed), headroom: headroom(), startup: startup() }
    }

    /// For [`Account::Shared`]: the part of the clients' account that is long strings.
    pub fn of(&self, account: Account) -> u64 {
        self.bytes[account as usize]
    }

    /// `used_memory`.
    pub fn total(&self) -> u64 {
        Account::SHOWN.into_iter().map(|account| self.of(account)).sum()
    }

    /// [`counted`], without the loans.
    pub fn counted(&self) -> u64 {
        self.of(Account::Data) + self.startup
    }

    /// What is left of `maxmemory` and the headroom together.
    pub fn unused(&self) -> u64 {
        (self.maxmemory + self.headroom).saturating_sub(self.total())
    }

    pub fn budget(&self, account: Account) -> u64 {
        // Data beyond its limit is about to be evicted, or is a replica's. Neither takes the headroom away.
        let loan = self.loans[account as usize];
        let ceiling = self.data_limit().max(self.counted()) + self.headroom + loan;
        let others = Account::SHOWN.into_iter().filter(|other| *other != account);
        let left = ceiling.saturating_sub(others.map(|other| self.of(other).saturating_sub(self.loans[other as usize])).sum());
        let share = share_of(self.headroom, account) + loan;
        match account {
            Account::Data if self.maxmemory < UNLIMITED => self.data_limit().saturating_sub(self.startup),
            Account::Data | Account::Other | Account::Shared => UNLIMITED,
            _ if self.headroom == UNLIMITED => UNLIMITED,
            Account::Saves | Account::Log | Account::Mesh => share,
            Account::Replication | Account::Clients | Account::Scripts => left.max(share),
            // The reply is a copy of the rows.
            Account::Queries => (left / 2).max(share),
        }
    }

    /// The budget without the account's loan.
    pub fn own_budget(&self, account: Account) -> u64 {
        self.budget(account) - self.loans[account as usize]
    }

    pub fn room(&self, account: Account) -> u64 {
        self.budget(account).saturating_sub(self.of(account))
    }

    /// What the loans leave of `maxmemory`.
    fn data_limit(&self) -> u64 {
        self.maxmemory.saturating_sub(self.loans.iter().sum())
    }

    /// The loan that [`borrow`] grants.
    fn greater_loan(&self, account: Account, needed: u64, wanted: u64) -> Option<u64> {
        let loan = self.loans[account as usize];
        let of_others = self.loans.iter().sum::<u64>() - loan;
        let most = (self.maxmemory.saturating_sub(self.startup) / 2).saturating_sub(of_others);
        // The budget has the data's free room already, so a loan of that adds nothing.
        let useless = loan + self.data_limit().saturating_sub(self.counted());
        let loan_for = |bytes: u64| useless + bytes.saturating_sub(self.budget(account));
        Some(loan_for(wanted).min(most)).filter(|greater| *greater > useless && *greater >= loan_for(needed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Account::*;

    fn with(used: &[(Account, u64)]) -> Balances {
        let mut balances = Balances { maxmemory: 1000, headroom: 80, ..Balances::default() };
        used.iter().for_each(|&(account, bytes)| balances.bytes[account as usize] = bytes);
        balances
    }

    #[test]
    fn an_account_borrows_what_is_unused_and_keeps_its_share() {
        assert_eq!(with(&[(Data, 400), (Replication, 300)]).budget(Replication), 680);
        assert_eq!(with(&[(Data, 1000), (Replication, 300)]).budget(Replication), 80);
        assert_eq!(with(&[(Data, 5000)]).budget(Replication), 80);
        assert_eq!(with(&[(Data, 1000), (Clients, 300)]).budget(Replication), 40);
        assert_eq!(with(&[]).budget(Log), 10);
    }

    #[test]
    fn a_loan_is_its_borrower_s_alone_and_at_most_half_of_the_data() {
        let mut balances = with(&[(Data, 900)]);
        assert_eq!(balances.greater_loan(Clients, 200, 300), Some(220));
        assert_eq!(balances.greater_loan(Clients, 580, 900), Some(500));
        assert_eq!(balances.greater_loan(Clients, 581, 900), None);
        assert_eq!(with(&[(Data, 400)]).greater_loan(Clients, 700, 700), None);
        balances.loans[Clients as usize] = 220;
        assert_eq!([Data, Clients, Replication].map(|account| balances.budget(account)), [780, 300, 80]);
        assert_eq!(balances.own_budget(Clients), 80);
        assert_eq!(balances.greater_loan(Scripts, 100, 900), Some(280));
    }

    #[test]
    fn without_a_loan_no_account_takes_room_from_the_data() {
        for account in &Account::SHOWN[1..] {
            assert_eq!(with(&[(Data, 900), (*account, 5000)]).room(Data), 100);
        }
    }
}
