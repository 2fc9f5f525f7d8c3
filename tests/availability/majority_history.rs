//! Records what clients are told about three registers, and has porcupine-rs check that history for linearizability.
//!
//! Each write is unconditional and has a value of its own. A refused operation is left out, so the history is illegal if its value
//! shows up. An unanswered one may take effect at any later time. It is left out too unless a client has seen its value: this changes
//! no verdict, and keeps the search short. Most writes return the old values, so that the next write does not hide a lost one.

use crate::harness::{Client, Value};
use crate::majority_group::exchange;
use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::Duration;

const UNANSWERED: i64 = i64::MAX;
const SWAP_SCRIPT: &str = "return {redis.call('GETSET', KEYS[1], ARGV[1]), redis.call('GETSET', KEYS[2], ARGV[1])}";

#[derive(Clone, Copy)]
pub(crate) enum Call {
    Get,
    GetAll,
    Set,
    Swap,
    Transaction,
    Script,
}

pub(crate) const READS: &[Call] = &[Call::Get, Call::GetAll];
pub(crate) const WRITES: &[Call] = &[Call::Set, Call::Swap, Call::Transaction, Call::Script];

pub(crate) struct History {
    keys: [String; 3],
    /// Orders calls and replies. The time of a write's call is also its value.
    clock: AtomicI64,
    operations: Mutex<Vec<Operation<Registers>>>,
}

impl History {
    pub(crate) fn new(keys: [String; 3]) -> History {
        History { keys, clock: AtomicI64::new(1), operations: Mutex::default() }
    }

    pub(crate) fn now(&self) -> i64 {
        self.clock.fetch_add(1, SeqCst)
    }

    /// Runs and records a call to the node at `port`. False: it has failed, and the connection is of no more use.
    pub(crate) fn perform(&self, client: &mut Client, port: u16, call: Call, wait: Duration) -> bool {
        let now = self.now();
        let [a, b, c] = &self.keys;
        let (line, registers, written) = match call {
            Call::Get => (format!("GET {a}"), 0..1, None),
            Call::GetAll => (format!("MGET {a} {b} {c}"), 0..3, None),
            Call::Set => (format!("SET {a} {now}"), 0..1, Some(now)),
            Call::Swap => (format!("SET {b} {now} GET"), 1..2, Some(now)),
            Call::Script => (format!("EVAL \"{SWAP_SCRIPT}\" 2 {b} {c} {now}"), 1..3, Some(now)),
            Call::Transaction => {
                let mut lines = ["MULTI".to_owned()].into_iter().chain(self.keys.iter().map(|key| format!("GETSET {key} {now}")));
                if !lines.all(|line| exchange(client, &line, wait).is_some_and(|reply| !reply.is_error())) {
                    return false;
                }
                ("EXEC".to_owned(), 0..3, Some(now))
            }
        };
        let reply = exchange(client, &line, wait);
        let number = |value: &Value| match value {
            Value::Null => 0,
            _ => value.text().parse().unwrap_or_else(|_| panic!("{line}: {value}")),
        };
        let seen = match &reply {
            Some(Value::Error(_)) => return false,
            None | Some(Value::Simple(_)) => None,
            Some(Value::Array(values)) => Some(values.iter().map(number).collect()),
            Some(value) => Some(vec![number(value)]),
        };
        let return_time = if reply.is_some() { self.now() } else { UNANSWERED };
        let op = Access { port, registers, seen, written };
        self.operations.lock().unwrap().push(Operation { client_id: None, call_time: now, return_time, op, metadata: None });
        reply.is_some()
    }

    /// The number of writes that were called after `since`, and acknowledged at one of `ports`.
    pub(crate) fn acknowledged(&self, since: i64, ports: &[u16]) -> usize {
        let operations = self.operations.lock().unwrap();
        let answered = operations.iter().filter(|one| one.call_time > since && one.return_time != UNANSWERED);
        answered.filter(|one| one.op.written.is_some() && ports.contains(&one.op.port)).count()
    }

    /// Checks the verdict, and prints the history if it is another.
    #[track_caller]
    pub(crate) fn check(&self, expected: CheckResult) {
        let mut operations = self.operations.lock().unwrap().clone();
        let seen: BTreeSet<i64> = operations.iter().flat_map(|one| one.op.seen.iter().flatten().copied()).collect();
        operations.retain(|one| one.return_time != UNANSWERED || one.op.written.is_some_and(|value| seen.contains(&value)));
        let verdict = check_operations_timeout(&operations, Duration::from_secs(60));
        if verdict != expected {
            operations.iter().for_each(|one| eprintln!("{}..{} {:?}", one.call_time, one.return_time, one.op));
        }
        assert_eq!(verdict, expected);
    }
}

/// Reads on replicas may be stale, so a client asks for the role when it connects, as the Sentinel protocol demands.
pub(crate) fn connect_to_primary(port: u16, wait: Duration) -> Option<Client> {
    let mut client = Client::connect(port).ok()?;
    let role = exchange(&mut client, "ROLE", wait)?;
    (role.items().first() == Some(&Value::bulk("master"))).then_some(client)
}

/// An atomic step that may read some registers, and may then write one value to all of these. A missing key reads as 0.
#[derive(Clone, Debug)]
struct Access {
    port: u16,
    registers: Range<usize>,
    seen: Option<Vec<i64>>,
    written: Option<i64>,
}

#[derive(Clone)]
struct Registers;

impl Model for Registers {
    type State = [i64; 3];
    type Op = Access;
    type Metadata = ();

    fn init() -> [i64; 3] {
        [0; 3]
    }

    fn step(state: &[i64; 3], access: &Access) -> (bool, [i64; 3]) {
        let mut next = *state;
        let registers = &mut next[access.registers.clone()];
        let is_legal = access.seen.as_ref().is_none_or(|seen| seen == registers);
        if let Some(value) = access.written {
            registers.fill(value);
        }
        (is_legal, next)
    }
}
