//! A primary's lease (`sentinel-fencing`): it takes writes only while its Sentinels cannot have replaced it.
//!
//! The primary discovers its Sentinels from their hello messages, and polls each of them several times a second with SENTINEL
//! MASTER, which redis-sentinel also answers:
//!
//! ```text
//!  asked at t ─────▶ ip, port or runid: this node's; last-ok-ping-reply: x; down-after-milliseconds: D; quorum: Q; num-other-sentinels: N - 1
//! ```
//!
//! A Sentinel marks a primary down once D has passed since the last valid reply to PING, or since the first PING after that
//! reply. The Sentinel received the request after `t`, so it cannot mark the primary down before `t - x + D`, whatever the
//! network delay. This is its *promise*. Replacing a primary takes Q Sentinels that consider it down, so it is the only primary
//! as long as N - Q + 1 promises hold. The lease ends when fewer hold, minus a fraction of D that covers clock drift and the gap
//! between the last clock check and the system call that sends a reply.
//!
//! A failover continues even if the primary becomes reachable again, so some Sentinels may give promises while another runs a
//! failover. A Sentinel whose promise has expired is therefore not trusted again until all Sentinels promise at the same time,
//! which shows that none is replacing the primary; or, if one is missing, until any failover must have ended. A newly promoted
//! node trusts the Sentinels that report it as the primary in a new epoch, if they do so before they could have marked it down.
//!
//! The lease does not protect against SENTINEL FAILOVER, a Sentinel's clock being set forward by more than that fraction of D, or
//! Sentinels that have lost their files and know too few other Sentinels. Also, for five seconds after a failover, redis-sentinel
//! counts other Sentinels' down reports about the old primary against the new one.
//!
//! As the rest of `sentinel/` this has no sockets and no clock. All times are milliseconds of the primary's own steady clock.

use super::hello::Hello;
use kvconfig::Config;
use kvmachine::wire::{Reply, Unread, write_command};
use kvmachine::{Action, Address as Target};
use kvshard::keyspace::ClientId;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// Maximum number of Sentinels to poll: any client can claim to be one.
const SENTINELS_MAX: usize = 64;
/// Minimum interval between polls of a Sentinel, and how long it has to reply before the primary reconnects.
const ASK_PERIOD_MS: i64 = 100;
const PATIENCE_MS: i64 = 1000;
/// A Sentinel that sends no hello message for this long is forgotten.
const SILENT_MAX_MS: i64 = 60_000;
/// Votes and the Sentinels' down reports to each other expire after this time.
const ELECTION_MS: i64 = 15_000;
/// The lease is shortened by `down-after-milliseconds` divided by this, as a safety margin for clock error.
const MARGIN: i64 = 8;

/// The lease as the cores see it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    /// No other node can replace this primary before this time; `i64::MAX`: fencing is off.
    pub until_ms: i64,
    /// How many Sentinels say at present that this node is the primary.
    pub sentinels: usize,
}

impl Lease {
    /// Before any Sentinel was asked.
    pub fn unknown(config: &Config) -> Lease {
        Lease { until_ms: if config.sentinel_fencing { i64::MIN } else { i64::MAX }, sentinels: 0 }
    }
}

/// The promise derived from a Sentinel's latest reply.
#[derive(Clone, Copy, Debug)]
struct Promise {
    until_ms: i64,
    /// The total number of Sentinels, and how many promises the lease needs.
    sentinels: usize,
    wanted: usize,
    /// The primary's config epoch according to that Sentinel.
    epoch: u64,
    /// `down-after-milliseconds`, and how long a failover may take.
    patience_ms: i64,
    failover_ms: i64,
}

#[derive(Debug)]
struct Watcher {
    address: Target,
    /// The Sentinel's name for this node's group, and the local address at which it reached this node.
    group: String,
    own_address: Option<SocketAddr>,
    greeted_ms: i64,
    connection: Option<ClientId>,
    is_connected: bool,
    /// Bytes of an unfinished answer.
    received: Vec<u8>,
    /// Answers to AUTH that are still to come.
    unanswered: usize,
    /// When the last request was sent to the Sentinel, or the connection attempt started.
    asked_ms: i64,
    is_asked: bool,
    promise: Option<Promise>,
    /// Since when the Sentinel's promises have held without a gap.
    promises_since_ms: i64,
    is_trusted: bool,
}

/// When this node was last a replica, and the config epoch at that time.
#[derive(Clone, Copy, Debug)]
struct WasReplica {
    at_ms: i64,
    epoch: u64,
}

/// The lease state of a node that is, or may become, the primary.
#[derive(Debug)]
pub struct Holder {
    run_id: String,
    /// The known Sentinels, by run id.
    watchers: BTreeMap<String, Watcher>,
    /// The highest config epoch in a hello message.
    heard_epoch: u64,
    /// When the node was last a replica; `None`: it has been a primary since startup.
    replica: Option<WasReplica>,
    out: Vec<Action>,
}

impl Holder {
    pub fn new(run_id: String) -> Holder {
        Holder { run_id, watchers: BTreeMap::new(), heard_epoch: 0, replica: None, out: Vec::new() }
    }

    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.out)
    }

    /// Computes the current lease from the promises of the trusted Sentinels.
    pub fn lease(&self, now: i64) -> Lease {
        let promises = || self.watchers.values().filter(|watcher| watcher.is_trusted).filter_map(|watcher| watcher.promise);
        let wanted = promises().map(|promise| promise.wanted).max().unwrap_or(usize::MAX);
        let mut ends: Vec<i64> = promises().map(|promise| promise.until_ms).collect();
        ends.sort_unstable_by(|one, other| other.cmp(one));
        let until_ms = ends.get(wanted - 1).copied().unwrap_or(i64::MIN);
        Lease { until_ms, sentinels: ends.iter().filter(|end| **end > now).count() }
    }

    /// Marks Sentinels as trusted if all promise at once, or if their promises have outlasted any failover.
    fn trust(&mut self, now: i64) {
        let known = self.watchers.len();
        let promises = || self.watchers.values().filter_map(|watcher| watcher.promise).filter(|promise| promise.until_ms > now);
        let all = promises().map(|promise| promise.sentinels).max().unwrap_or(0).max(known);
        let is_unanimous = promises().count() == all;
        for watcher in self.watchers.values_mut() {
            let Some(promise) = watcher.promise else { continue };
            let has_waited = now - watcher.promises_since_ms > promise.failover_ms;
            watcher.is_trusted |= promise.until_ms > now && (is_unanimous || has_waited);
        }
    }

    /// Handles a hello message published on this node. `own_address`: the local address of the publisher's connection, as CLIENT
    /// LIST shows it.
    pub fn hear(&mut self, now: i64, message: &[u8], own_address: &str) {
        let Some(hello) = Hello::parse(message) else { return };
        self.heard_epoch = self.heard_epoch.max(hello.config_epoch);
        let (address, own_address) = (Target { host: hello.host.to_owned(), port: hello.port }, own_address.parse().ok());
        if let Some(known) = self.watchers.get_mut(hello.run_id).filter(|known| known.address == address) {
            (known.greeted_ms, known.group, known.own_address) = (now, hello.primary.to_owned(), own_address);
            return;
        }
        // Drop stale entries: the Sentinel may have a new address, or a new run id after losing its file.
        self.forget(|run_id, known| run_id == hello.run_id || known.address == address);
        if self.watchers.len() < SENTINELS_MAX {
            let watcher = Watcher {
                address,
                group: hello.primary.to_owned(),
                own_address,
                greeted_ms: now,
                connection: None,
                is_connected: false,
                received: Vec::new(),
                unanswered: 0,
                asked_ms: i64::MIN,
                is_asked: false,
                promise: None,
                promises_since_ms: now,
                is_trusted: false,
            };
            self.watchers.insert(hello.run_id.to_owned(), watcher);
        }
    }

    fn forget(&mut self, is_forgotten: impl Fn(&str, &Watcher) -> bool) {
        let (out, all) = (&mut self.out, &mut self.watchers);
        all.retain(|run_id, watcher| {
            let stays = !is_forgotten(run_id, watcher);
            if !stays {
                out.extend(watcher.connection.take().map(Action::Close));
            }
            stays
        });
    }

    /// Call this about ten times a second. `is_primary`: whether this node is a primary; a replica does not poll. `password`: for
    /// AUTH at the Sentinels; empty: none. `new_id` allocates connection ids.
    pub fn tick(&mut self, now: i64, is_primary: bool, password: &[u8], mut new_id: impl FnMut() -> ClientId) {
        if !is_primary {
            self.replica = Some(WasReplica { at_ms: now, epoch: self.heard_epoch });
        }
        self.forget(|_, watcher| now - watcher.greeted_ms > SILENT_MAX_MS);
        let out = &mut self.out;
        for watcher in self.watchers.values_mut() {
            if !is_primary {
                out.extend(watcher.hang_up().map(Action::Close));
                watcher.promise = None;
                continue;
            }
            let waits_ms = now.saturating_sub(watcher.asked_ms);
            if watcher.connection.is_some() && waits_ms > PATIENCE_MS {
                out.extend(watcher.hang_up().map(Action::Close));
            }
            match watcher.connection {
                Some(_) if !watcher.is_connected || watcher.is_asked || waits_ms < ASK_PERIOD_MS => {}
                Some(connection) => out.push(watcher.ask(now, connection)),
                None if waits_ms < ASK_PERIOD_MS => {}
                None => {
                    let connection = new_id();
                    (watcher.connection, watcher.asked_ms) = (Some(connection), now);
                    out.push(Action::Connect { connection, to: watcher.address.clone() });
                    if !password.is_empty() {
                        let mut bytes = Vec::new();
                        write_command(&[b"AUTH", password], &mut bytes);
                        watcher.unanswered = 1;
                        out.push(Action::Send { connection, bytes });
                    }
                }
            }
        }
    }

    // ---- connections ----

    fn of(&mut self, connection: ClientId) -> Option<&mut Watcher> {
        self.watchers.values_mut().find(|watcher| watcher.connection == Some(connection))
    }

    pub fn connected(&mut self, now: i64, connection: ClientId) {
        if let Some(watcher) = self.of(connection) {
            watcher.is_connected = true;
            let question = watcher.ask(now, connection);
            self.out.push(question);
        }
    }

    pub fn closed(&mut self, connection: ClientId) {
        if let Some(watcher) = self.of(connection) {
            watcher.hang_up();
        }
    }

    pub fn received(&mut self, now: i64, connection: ClientId, bytes: &[u8]) {
        let Holder { run_id, replica, watchers, out, .. } = self;
        let Some(watcher) = watchers.values_mut().find(|watcher| watcher.connection == Some(connection)) else { return };
        watcher.received.extend_from_slice(bytes);
        let received = std::mem::take(&mut watcher.received);
        let mut at = 0;
        loop {
            match Reply::read(&received[at..]) {
                Ok((reply, len)) => {
                    at += len;
                    watcher.take(now, &reply, run_id, *replica);
                }
                Err(Unread::Partial) => {
                    watcher.received = received[at..].to_vec();
                    return self.trust(now);
                }
                Err(Unread::Invalid) => {
                    watcher.hang_up();
                    return out.push(Action::Close(connection));
                }
            }
        }
    }
}

impl Watcher {
    fn ask(&mut self, now: i64, connection: ClientId) -> Action {
        (self.asked_ms, self.is_asked) = (now, true);
        let mut bytes = Vec::new();
        write_command(&[b"SENTINEL", b"MASTER", self.group.as_bytes()], &mut bytes);
        Action::Send { connection, bytes }
    }

    /// Resets the connection state and returns the connection's id, if any. The Sentinel's promise stays valid.
    fn hang_up(&mut self) -> Option<ClientId> {
        (self.is_connected, self.is_asked, self.unanswered) = (false, false, 0);
        self.received.clear();
        self.connection.take()
    }

    fn take(&mut self, now: i64, reply: &Reply<'_>, run_id: &str, replica: Option<WasReplica>) {
        if self.unanswered > 0 {
            self.unanswered -= 1;
            return;
        }
        let is_asked = std::mem::take(&mut self.is_asked);
        let Some(promise) = promise(reply, run_id, self.own_address, self.asked_ms).filter(|_| is_asked) else { return };
        if self.promise.is_none_or(|before| before.until_ms < now) {
            // The Sentinel may have marked the node down during the gap, unless the node was promoted too recently for that.
            let is_new = |replica: WasReplica| now - replica.at_ms < promise.patience_ms && promise.epoch > replica.epoch;
            self.is_trusted = replica.is_some_and(is_new);
            self.promises_since_ms = now;
        }
        // Keep the promise that ends later: an earlier reply's promise still holds.
        if self.promise.is_none_or(|before| before.until_ms < promise.until_ms) {
            self.promise = Some(promise);
        }
    }
}

/// Derives the promise to node `run_id` at `own_address` from the reply to a SENTINEL MASTER sent at `asked_ms`. `None`: the
/// reply promises nothing.
fn promise(reply: &Reply<'_>, run_id: &str, own_address: Option<SocketAddr>, asked_ms: i64) -> Option<Promise> {
    let Reply::Array(fields) = reply else { return None };
    let field = |name: &str| {
        fields.as_chunks::<2>().0.iter().find_map(|pair| match pair {
            [Reply::Bulk(key), Reply::Bulk(value)] if *key == name.as_bytes() => std::str::from_utf8(value).ok(),
            _ => None,
        })
    };
    let number = |name: &str| field(name)?.parse::<i64>().ok().filter(|number| (0..i64::from(i32::MAX)).contains(number));
    let is_given_up = |flag: &str| ["s_down", "o_down", "failover_in_progress"].contains(&flag);
    // Match by address or run id: a Sentinel learns the run id later than the address, but may know the node under a different
    // address.
    let address = field("ip")?.parse::<IpAddr>().ok().zip(field("port")?.parse::<u16>().ok()).map(SocketAddr::from);
    let is_own = address.is_some_and(|address| own_address == Some(address)) || field("runid")? == run_id;
    if !is_own || field("flags")?.split(',').any(is_given_up) {
        return None;
    }
    let (silent_ms, patience_ms) = (number("last-ok-ping-reply")?, number("down-after-milliseconds")?);
    let sentinels = number("num-other-sentinels")? as usize + 1;
    Some(Promise {
        until_ms: asked_ms - silent_ms + patience_ms - patience_ms / MARGIN,
        sentinels,
        wanted: (sentinels + 1).saturating_sub(number("quorum")? as usize).max(1),
        epoch: field("config-epoch")?.parse().ok()?,
        patience_ms,
        failover_ms: number("failover-timeout")? + ELECTION_MS,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "0123456789012345678901234567890123456789";

    fn answer(run_id: &str, flags: &str, silent_ms: i64, quorum: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        let (silent, quorum) = (silent_ms.to_string(), quorum.to_string());
        let fields = [
            ["name", "m"],
            ["ip", "10.0.0.9"],
            ["port", "1"],
            ["runid", run_id],
            ["flags", flags],
            ["last-ok-ping-reply", &silent],
            ["down-after-milliseconds", "8000"],
            ["num-other-sentinels", "2"],
            ["failover-timeout", "20000"],
            ["config-epoch", "1"],
            ["quorum", &quorum],
        ];
        write_command(&fields.concat().iter().map(|word| word.as_bytes()).collect::<Vec<_>>(), &mut bytes);
        bytes
    }

    /// A primary that has heard three Sentinels and is connected to them; it has asked at the time 100.
    fn holder() -> Holder {
        let (mut holder, mut last) = (Holder::new(OWN.to_owned()), 0);
        for number in 1..4 {
            holder.hear(0, format!("h,{number},{number:040},0,m,p,1,0").as_bytes(), "10.0.0.8:1");
        }
        holder.tick(100, true, b"", || {
            last += 1;
            ClientId(last)
        });
        (1..4).for_each(|connection| holder.connected(100, ClientId(connection)));
        holder
    }

    fn hear(holder: &mut Holder, now: i64, connection: u64, bytes: &[u8]) {
        holder.watchers.values_mut().for_each(|watcher| (watcher.is_asked, watcher.asked_ms) = (true, now));
        holder.received(now, ClientId(connection), bytes);
    }

    #[test]
    fn once_all_have_confirmed_it_a_majority_makes_the_lease() {
        let mut holder = holder();
        let good = answer(OWN, "master", 1000, 2);
        hear(&mut holder, 100, 1, &good);
        hear(&mut holder, 100, 2, &good);
        assert_eq!(holder.lease(100), Lease { until_ms: i64::MIN, sentinels: 0 }, "the third may be replacing it");
        hear(&mut holder, 100, 3, &good[..40]);
        holder.received(200, ClientId(3), &good[40..]);
        // 8000 ms after the last answer to PING, less an eighth.
        assert_eq!(holder.lease(200), Lease { until_ms: 100 - 1000 + 7000, sentinels: 3 });
        // Two Sentinels renew their promises; the third replies too late.
        hear(&mut holder, 5000, 1, &good);
        hear(&mut holder, 5000, 2, &good);
        assert_eq!(holder.lease(7000), Lease { until_ms: 5000 + 6000, sentinels: 2 });
        hear(&mut holder, 7000, 3, &answer(OWN, "master,failover_in_progress", 0, 2));
        hear(&mut holder, 10_000, 1, &good);
        assert_eq!(holder.lease(10_000).until_ms, 11_000, "the second's promise was the last one but one");
    }

    #[test]
    fn where_a_sentinel_is_missing_a_failover_has_time_to_end() {
        let mut holder = holder();
        for now in (1000..=37_000).step_by(1000) {
            assert_eq!(holder.lease(now).sentinels, 0, "at {now}");
            hear(&mut holder, now, 1, &answer(OWN, "master", 0, 2));
            hear(&mut holder, now, 2, &answer(OWN, "master", 0, 2));
        }
        assert_eq!(holder.lease(37_000).sentinels, 2);
        // A replica does not poll; after its promotion the first replies are trusted at once.
        holder.tick(49_950, false, b"", || panic!("it connects to nobody"));
        assert_eq!(holder.lease(49_950), Lease { until_ms: i64::MIN, sentinels: 0 });
        let mut last = 10;
        holder.tick(50_000, true, b"", || {
            last += 1;
            ClientId(last)
        });
        hear(&mut holder, 50_100, 11, &answer(OWN, "master", 0, 2));
        hear(&mut holder, 50_100, 12, &answer(OWN, "master", 0, 2));
        assert_eq!(holder.lease(50_100), Lease { until_ms: 57_100, sentinels: 2 });
    }

    #[test]
    fn only_good_answers_count() {
        let other = "f".repeat(40);
        let answers = [
            answer(&other, "master", 0, 2),
            answer(OWN, "s_down,master", 0, 2),
            answer(OWN, "master", -1, 2),
            b"-ERR No such master with that name\r\n".to_vec(),
            b"*1\r\n$5\r\nrunid\r\n".to_vec(),
            b"garbage\r\n".to_vec(),
        ];
        for bytes in answers {
            let mut holder = holder();
            (1..4).for_each(|connection| holder.received(100, ClientId(connection), &bytes));
            assert_eq!(holder.lease(100).sentinels, 0, "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn who_does_not_answer_is_connected_to_anew() {
        let mut holder = holder();
        holder.take_actions();
        holder.tick(1200, true, b"", || ClientId(9));
        let actions = holder.take_actions();
        let closed = actions.iter().filter(|action| matches!(action, Action::Close(_))).count();
        let connects = actions.iter().filter(|action| matches!(action, Action::Connect { .. })).count();
        assert_eq!((closed, connects), (3, 3));
        // One Sentinel returns with a new run id; those that stay silent are forgotten.
        holder.hear(50_000, format!("h,1,{:040},0,m,p,1,0", 7).as_bytes(), "");
        holder.tick(70_000, true, b"", || ClientId(10));
        assert_eq!(holder.watchers.len(), 1);
    }
}
