//! Accounts: what each block of the process is for.
//!
//! A thread has a current account, and a new block belongs to it. The block keeps its account when it grows, and whichever thread
//! frees it. So the accounts are measured, and add up to the memory in use. Code that nobody has thought about allocates on its
//! thread's default account, which is never [`Account::Data`].
//!
//! Each thread counts on cache lines of its own, and only the sums have a meaning. A change of the data becomes visible to other
//! threads when its [`Scope`] ends: what a command allocates and frees again never makes another core evict.

use std::alloc::{Layout, handle_alloc_error, realloc};
use std::cell::Cell;
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicUsize};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Account {
    /// The node's own state: rings, tables of commands and users, statistics, the fixed part of connections.
    Other,
    /// Keys, values and indexes.
    Data,
    /// Buffers of saves, rewrites, loads and slot exports.
    Saves,
    /// The stream, and links to other nodes.
    Replication,
    /// Effects on their way to the append-only file.
    Log,
    Clients,
    Queries,
    Scripts,
    /// Commands and replies between cores.
    Mesh,
    /// Long strings that a request, a key, replies and the stream may hold at once. A key takes its string over with a [`Charge`].
    /// [`Balances`](crate::budget::Balances) divides the rest between replication and clients.
    Shared,
}

pub(crate) const ACCOUNTS: usize = Account::Shared as usize + 1;
/// The accounts that can have slabs. Miri checks all bins at each borrow of an arena or cache, and the tests allocate only data.
pub(crate) const SLAB_ACCOUNTS: usize = if cfg!(miri) { Account::Data as usize + 1 } else { ACCOUNTS };

/// Restores the thread's previous account when it is dropped.
#[must_use]
pub struct Scope {
    previous: Account,
    of_this_thread: PhantomData<*const ()>,
}

/// Bytes that count as data without being a block of that account, until this is dropped.
#[derive(Debug)]
pub struct Charge {
    /// The account that has the block. `None`: the bytes are only reserved.
    from: Option<Account>,
    bytes: AtomicUsize,
}

impl Account {
    /// The accounts that users see.
    pub const SHOWN: [Account; ACCOUNTS - 1] = {
        use Account::*;
        [Data, Saves, Replication, Log, Clients, Queries, Scripts, Mesh, Other]
    };

    pub fn name(self) -> &'static str {
        ["other", "data", "saves", "replication", "log", "clients", "queries", "scripts", "mesh", "shared"][self as usize]
    }

    /// The account of the blocks that this thread allocates now.
    #[inline(always)]
    pub fn current() -> Account {
        LOCAL.with(|local| local.account.get())
    }

    /// Makes this the thread's current account. Across an `await`, it holds for all tasks of the thread.
    #[inline(always)]
    pub fn enter(self) -> Scope {
        Scope { previous: LOCAL.with(|local| local.account.replace(self)), of_this_thread: PhantomData }
    }

    #[inline(always)]
    pub fn within<T>(self, work: impl FnOnce() -> T) -> T {
        let _account = self.enter();
        work()
    }

    /// Moves a buffer to this account. Only one that fits a slab is copied.
    ///
    /// The global allocator takes a reallocation to the same size for that request.
    pub fn adopt(self, buffer: Vec<u8>) -> Vec<u8> {
        if buffer.capacity() == 0 {
            return buffer;
        }
        let _account = self.enter();
        let mut buffer = ManuallyDrop::new(buffer);
        let layout = Layout::array::<u8>(buffer.capacity()).expect("the buffer has this layout");
        // SAFETY: the block is the global allocator's, has this layout, and has no other owner. Its contents are kept.
        unsafe {
            let start = realloc(buffer.as_mut_ptr(), layout, layout.size());
            if start.is_null() {
                handle_alloc_error(layout);
            }
            Vec::from_raw_parts(start, buffer.len(), layout.size())
        }
    }

    /// Counts bytes as allocated or, if negative, as freed.
    #[inline(always)]
    pub fn add(self, bytes: i64) {
        LOCAL.with(|local| match self {
            Account::Data if local.account.get() == Account::Data => local.unpublished.set(local.unpublished.get() + bytes),
            _ => local.publish(self, bytes),
        });
    }

    /// The sum over all threads. Reads a cache line of each.
    pub fn bytes(self) -> u64 {
        let used = &COUNTS[..THREADS.load(Relaxed).min(THREADS_MAX)];
        used.iter().map(|counts| counts.0[self as usize].load(Relaxed)).sum::<i64>().max(0) as u64
    }

    /// Bytes that this thread has allocated, less those that it has freed, also for other threads: only differences have a meaning.
    #[inline]
    pub fn of_this_thread(self) -> i64 {
        LOCAL.with(|local| COUNTS[local.index()].0[self as usize].load(Relaxed))
    }
}

impl Drop for Scope {
    #[inline(always)]
    fn drop(&mut self) {
        LOCAL.with(|local| {
            local.account.set(self.previous);
            if local.unpublished.get() != 0 && self.previous != Account::Data {
                local.publish(Account::Data, local.unpublished.take());
            }
        });
    }
}

impl Charge {
    /// For a block of [`Account::Shared`] that a key holds.
    pub fn of_shared(bytes: usize) -> Charge {
        Charge::new(Some(Account::Shared), bytes)
    }

    /// For memory that a value is going to allocate without asking again.
    pub fn reserved(bytes: usize) -> Charge {
        Charge::new(None, bytes)
    }

    fn new(from: Option<Account>, bytes: usize) -> Charge {
        let charge = Charge { from, bytes: AtomicUsize::new(0) };
        charge.set(bytes);
        charge
    }

    pub fn set(&self, bytes: usize) {
        let growth = bytes as i64 - self.bytes.swap(bytes, Relaxed) as i64;
        Account::Data.add(growth);
        if let Some(from) = self.from {
            from.add(-growth);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Further threads share the last counters; cores and a few helpers are far fewer.
const THREADS_MAX: usize = 2048;

#[repr(align(128))]
struct Counts([AtomicI64; ACCOUNTS]);

static COUNTS: [Counts; THREADS_MAX] = [const { Counts([const { AtomicI64::new(0) }; _]) }; _];
static THREADS: AtomicUsize = AtomicUsize::new(0);

struct Local {
    account: Cell<Account>,
    /// The thread's index in [`COUNTS`]; `usize::MAX` before its first block.
    index: Cell<usize>,
    /// How much the data has grown within the open scope, bytes.
    unpublished: Cell<i64>,
}

thread_local! {
    static LOCAL: Local = const { Local { account: Cell::new(Account::Other), index: Cell::new(usize::MAX), unpublished: Cell::new(0) } };
}

impl Local {
    #[inline]
    fn index(&self) -> usize {
        if self.index.get() == usize::MAX {
            self.index.set(THREADS.fetch_add(1, Relaxed).min(THREADS_MAX - 1));
        }
        self.index.get()
    }

    #[inline]
    fn publish(&self, account: Account, bytes: i64) {
        match COUNTS[..THREADS_MAX - 1].get(self.index.get()) {
            // Only this thread writes here: a plain addition, visible to readers.
            Some(Counts(own)) => own[account as usize].store(own[account as usize].load(Relaxed) + bytes, Relaxed),
            None => self.publish_atomically(account, bytes),
        }
    }

    #[cold]
    fn publish_atomically(&self, account: Account, bytes: i64) {
        COUNTS[self.index()].0[account as usize].fetch_add(bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_threads_see_a_change_of_the_data_when_its_outermost_scope_ends() {
        let before = Account::Data.of_this_thread();
        let outer = Account::Data.enter();
        Account::Data.within(|| Account::Data.add(1000));
        Account::Log.within(|| assert_eq!(Account::current(), Account::Log));
        assert_eq!(Account::Data.of_this_thread(), before);
        Account::Data.add(-900);
        drop(outer);
        assert_eq!(Account::Data.of_this_thread(), before + 100);
        assert_eq!(Account::current(), Account::Other);
    }

    #[test]
    fn an_adopted_buffer_keeps_its_contents() {
        assert_eq!(Account::Data.adopt(vec![7; 100]), [7; 100]);
    }
}
