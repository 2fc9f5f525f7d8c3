//! Whether a primary that has restarted still is the primary.
//!
//! Its Sentinels may have replaced it while it was down, and they take ten seconds to make it a replica. So a node keeps a
//! [`Record`] while it has Sentinels, and one that starts as a primary with a record is *unconfirmed* until
//!
//! - a majority of the Sentinels name it in their hello messages, and no Sentinel has a newer configuration; or
//! - all of its replicas follow it again, so that none of them was promoted.
//!
//! Hello messages serve here because every Sentinel sends them to every node. Asking the Sentinels, as [`lease`](super::lease) does,
//! needs their password and a route to them. But a hello does not show a failover that is under way. Its epoch does: a leader has
//! the votes of a majority, and each voter has raised its epoch. If an epoch is higher than the recorded one, the node waits
//! [`FAILOVER_MS`] for the outcome.
//!
//! All times are milliseconds of the node's own steady clock.

use super::hello::Hello;
use kvmachine::Address;
use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

/// Maximum number of Sentinels that are told apart.
const SENTINELS_MAX: usize = 64;
/// A Sentinel may still find the node down when it reconnects. Only a hello message that is so much later counts.
const SETTLE_MS: i64 = 1500;
/// A failover that has begun is assumed to have promoted a replica, or failed, after this time.
const FAILOVER_MS: i64 = 10_000;
/// A Sentinel counts as present for so long after its last hello message.
const PRESENT_MS: i64 = 10_000;
/// The record follows a smaller number of Sentinels after this time, if at least half of them are left.
const SHRINK_MS: i64 = 60_000;
/// Any other loss may be a partition, during which the node is replaced. The record follows it only after this time.
const FORGET_MS: i64 = 3_600_000;

/// What a node has to know after a restart.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Record {
    /// How many Sentinels watch the node; 0: it needs no record.
    pub sentinels: usize,
    /// How many replicas follow it as a primary.
    replicas: usize,
    /// The highest current epoch that a Sentinel has announced.
    epoch: u64,
    /// The `host:port` under which the Sentinels know it as their primary. Behind NAT or a host name that is none of its own
    /// addresses. `None`: it is a replica, or has not heard its name yet.
    name: Option<String>,
}

impl Record {
    /// Reads what [`Display`] writes. A damaged text still shows that there was a Sentinel.
    pub fn parse(text: &str) -> Record {
        let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let number = |name: &str| field(name).and_then(|number| number.parse::<u64>().ok()).unwrap_or(0);
        Record {
            sentinels: number("sentinels").clamp(1, SENTINELS_MAX as u64) as usize,
            replicas: number("replicas") as usize,
            epoch: number("epoch"),
            name: field("name").map(str::to_owned),
        }
    }
}

impl Display for Record {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "sentinels {}\nreplicas {}\nepoch {}", self.sentinels, self.replicas, self.epoch)?;
        self.name.iter().try_for_each(|name| writeln!(f, "name {name}"))
    }
}

/// The node's present role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Primary { replicas: usize },
    Replica,
}

/// A Sentinel's latest hello message.
#[derive(Debug)]
struct Greeting {
    at_ms: i64,
    config_epoch: u64,
    /// Since when the Sentinel names this node; `None`: it names another.
    names_node_since_ms: Option<i64>,
}

/// The state of an unconfirmed node.
#[derive(Debug)]
struct Doubt {
    /// The highest current epoch so far, and when a failover that has begun in it is over.
    epoch: u64,
    calm_ms: i64,
    /// Since when all recorded replicas follow the node; `None`: some do not.
    followed_since_ms: Option<i64>,
}

#[derive(Debug)]
pub struct Confirmation {
    record: Record,
    /// `None`: the node is confirmed, or needs no confirmation.
    doubt: Option<Doubt>,
    /// By the Sentinels' run ids.
    greetings: BTreeMap<String, Greeting>,
    /// The highest config epoch whose primary is known to be another node.
    foreign_epoch: Option<u64>,
    /// When the node last had as many Sentinels, and as many replicas, as its record says.
    had_sentinels_ms: i64,
    had_replicas_ms: i64,
}

impl Confirmation {
    /// `record`: that of the node's last process.
    pub fn new(now: i64, record: Record) -> Confirmation {
        Confirmation {
            doubt: (record.sentinels > 0).then_some(Doubt { epoch: record.epoch, calm_ms: now, followed_since_ms: None }),
            record,
            greetings: BTreeMap::new(),
            foreign_epoch: None,
            had_sentinels_ms: now,
            had_replicas_ms: now,
        }
    }

    pub fn is_confirmed(&self) -> bool {
        self.doubt.is_none()
    }

    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Ends the doubt for a reason of the caller's, such as a lease.
    pub fn confirm(&mut self) {
        self.doubt = None;
    }

    /// REPLICAOF NO ONE on a primary: the node is confirmed, and forgets its Sentinels until it hears from them again.
    pub fn reset(&mut self, now: i64) {
        *self = Confirmation { foreign_epoch: self.foreign_epoch, ..Confirmation::new(now, Record::default()) };
    }

    /// A Sentinel has connected. A new one can replace the node before it has sent its first hello message.
    pub fn note_sentinel(&mut self, now: i64) {
        if self.record.sentinels == 0 {
            self.record.sentinels = 1;
            self.had_sentinels_ms = now;
        }
    }

    /// Takes a hello message that a Sentinel has published on this node, which has the addresses `own`.
    pub fn hear(&mut self, now: i64, role: Role, message: &[u8], own: &[Address]) {
        let Some(hello) = Hello::parse(message) else { return };
        if self.greetings.len() >= SENTINELS_MAX && !self.greetings.contains_key(hello.run_id) {
            return;
        }
        let name = format!("{:.255}:{}", hello.primary_host.escape_default().to_string(), hello.primary_port);
        let names_node = self.record.name.as_ref() == Some(&name)
            || own.iter().any(|own| own.port == hello.primary_port && own.host.eq_ignore_ascii_case(hello.primary_host));
        let has_successor = self.doubt.is_some() && hello.config_epoch > self.record.epoch;
        if !names_node && (role == Role::Replica || has_successor) {
            self.foreign_epoch = self.foreign_epoch.max(Some(hello.config_epoch));
        }
        match &mut self.doubt {
            Some(doubt) if hello.epoch > doubt.epoch => {
                doubt.epoch = hello.epoch;
                doubt.calm_ms = now + FAILOVER_MS;
            }
            Some(_) => {}
            None => {
                self.record.epoch = self.record.epoch.max(hello.epoch);
                if role != Role::Replica && Some(hello.config_epoch) > self.foreign_epoch {
                    self.record.name.get_or_insert(name);
                }
            }
        }
        let since_ms = self.greetings.get(hello.run_id).and_then(|last| last.names_node_since_ms).unwrap_or(now);
        let greeting =
            Greeting { at_ms: now, config_epoch: hello.config_epoch, names_node_since_ms: names_node.then_some(since_ms) };
        self.greetings.insert(hello.run_id.to_owned(), greeting);
    }

    /// Call this after each of the other inputs, when the role has changed, and several times a second.
    pub fn step(&mut self, now: i64, role: Role) {
        self.greetings.retain(|_, greeting| now - greeting.at_ms < PRESENT_MS);
        let Role::Primary { replicas } = role else {
            self.confirm();
            self.record.replicas = 0;
            self.record.name = None;
            return self.count(now, 0);
        };
        if self.is_named_by_majority() || self.is_followed_by_all(now, replicas) {
            self.confirm();
        }
        if self.is_confirmed() {
            self.count(now, replicas);
        } else {
            self.had_sentinels_ms = now;
            self.had_replicas_ms = now;
        }
    }

    fn is_named_by_majority(&self) -> bool {
        let Some(doubt) = &self.doubt else { return false };
        let newest = self.greetings.values().map(|greeting| greeting.config_epoch).max().max(self.foreign_epoch);
        let confirms = |greeting: &&Greeting| {
            let is_settled = greeting.names_node_since_ms.is_some_and(|since_ms| greeting.at_ms - since_ms >= SETTLE_MS);
            is_settled && greeting.at_ms >= doubt.calm_ms && Some(greeting.config_epoch) == newest
        };
        self.greetings.values().filter(confirms).count() > self.record.sentinels.max(self.greetings.len()) / 2
    }

    fn is_followed_by_all(&mut self, now: i64, replicas: usize) -> bool {
        let Some(doubt) = &mut self.doubt else { return false };
        let are_all_back = (1..=replicas).contains(&self.record.replicas) && self.foreign_epoch.is_none();
        doubt.followed_since_ms = are_all_back.then(|| doubt.followed_since_ms.unwrap_or(now));
        doubt.followed_since_ms.is_some_and(|since_ms| now - since_ms >= FAILOVER_MS && now >= doubt.calm_ms)
    }

    /// Lets the record follow the numbers of Sentinels and replicas: upward at once, downward late.
    fn count(&mut self, now: i64, replicas: usize) {
        let sentinels = self.greetings.len();
        let patience_ms = if sentinels * 2 >= self.record.sentinels { SHRINK_MS } else { FORGET_MS };
        if sentinels >= self.record.sentinels || now - self.had_sentinels_ms >= patience_ms {
            self.record.sentinels = sentinels;
            self.had_sentinels_ms = now;
        }
        if replicas >= self.record.replicas || now - self.had_replicas_ms >= FORGET_MS {
            self.record.replicas = replicas;
            self.had_replicas_ms = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    const ALONE: Role = Role::Primary { replicas: 0 };
    const FOLLOWED: Role = Role::Primary { replicas: 2 };

    /// A node whose own addresses no Sentinel uses, and its clock.
    struct Node(Confirmation, i64);

    impl Node {
        /// The primary `node` has had three Sentinels and two replicas, and has restarted.
        fn restarted() -> Node {
            let mut node = Node(Confirmation::new(0, Record::default()), 0);
            assert!(node.hears(2, FOLLOWED, 0..3, (4, "node", 4)));
            node.restart()
        }

        fn restart(&self) -> Node {
            Node(Confirmation::new(0, Record::parse(&self.0.record().to_string())), 0)
        }

        /// For so many seconds these Sentinels announce an epoch, a primary and its config epoch. True if the node is then confirmed.
        fn hears(&mut self, seconds: i64, role: Role, sentinels: Range<u8>, (epoch, host, config): (u64, &str, u64)) -> bool {
            for _ in 0..seconds / 2 {
                self.1 += 2000;
                for id in sentinels.clone() {
                    self.0.hear(self.1, role, format!("h,1,{id:040},{epoch},m,{host},1,{config}").as_bytes(), &[]);
                }
                self.0.step(self.1, role);
            }
            self.0.is_confirmed()
        }
    }

    #[test]
    fn it_takes_two_hellos_of_a_majority() {
        let mut node = Node::restarted();
        assert!(!node.hears(7200, ALONE, 0..1, (4, "node", 4)));
        assert!(!node.hears(2, ALONE, 0..2, (4, "node", 4)));
        assert!(node.hears(2, ALONE, 0..2, (4, "node", 4)));
    }

    #[test]
    fn after_an_election_the_outcome_is_awaited() {
        let mut node = Node::restarted();
        assert!(!node.hears(10, FOLLOWED, 0..3, (5, "node", 4)));
        assert!(node.hears(2, ALONE, 0..3, (5, "node", 4)));
    }

    #[test]
    fn one_sentinel_with_a_successor_outweighs_all_else() {
        let mut node = Node::restarted();
        node.hears(2, ALONE, 2..3, (5, "other", 5));
        assert!(!node.hears(60, FOLLOWED, 0..2, (4, "node", 4)));
        assert!(!node.restart().hears(60, ALONE, 0..3, (5, "other", 5)));
    }

    #[test]
    fn without_sentinels_it_takes_all_replicas() {
        let mut node = Node::restarted();
        assert!(!node.hears(60, Role::Primary { replicas: 1 }, 0..0, (0, "", 0)));
        assert!(node.hears(12, FOLLOWED, 0..0, (0, "", 0)));
    }

    #[test]
    fn a_promoted_replica_does_not_take_the_name_of_its_predecessor() {
        let mut node = Node::restarted();
        node.hears(2, Role::Replica, 0..3, (5, "other", 5));
        node.hears(2, ALONE, 0..3, (6, "other", 5));
        node.hears(2, ALONE, 0..3, (6, "node", 6));
        node.hears(2, ALONE, 0..3, (7, "other", 7));
        assert!(!node.restart().hears(60, ALONE, 0..3, (7, "other", 7)));
        assert_eq!(node.0.record().name.as_deref(), Some("node:1"));
    }

    #[test]
    fn sentinels_that_are_gone_are_forgotten_late() {
        let mut node = Node::restarted();
        node.hears(80, ALONE, 0..2, (4, "node", 4));
        assert_eq!(node.0.record().sentinels, 2);
        node.hears(3000, ALONE, 0..0, (0, "", 0));
        assert_eq!(node.0.record().sentinels, 2);
        node.hears(1000, ALONE, 0..0, (0, "", 0));
        assert_eq!(node.0.record().sentinels, 0);
    }

    #[test]
    fn a_stored_record_opens() {
        let path = format!("{}/../../tests/fixtures/peers-1/sentinels.state", env!("CARGO_MANIFEST_DIR"));
        let record = Record::parse(&std::fs::read_to_string(path).unwrap());
        assert_eq!(record, Record { sentinels: 1, replicas: 1, epoch: 0, name: Some("127.0.0.1:21452".to_owned()) });
    }

    #[test]
    fn a_damaged_record_has_a_sentinel() {
        for text in ["", "\0\0", "sentinels 0\n", "sentinels 99999999999999999999999\n"] {
            assert_eq!(Record::parse(text), Record { sentinels: 1, ..Record::default() });
        }
    }
}
