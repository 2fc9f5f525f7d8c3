//! Model check of every interleaving of a few operations on a few shards, using the real state machines ([`Locks`],
//! [`Borrower`]).
//!
//! A [`World`] holds the state machines and the messages between them. From each state every possible step is taken: an operation
//! begins, retries or ends, or the first message of a queue arrives.
//!
//! Checked in each state: no two operations hold the same lock; no operation is granted a lock that an older operation waits
//! for; none overtakes a scan once all holders are younger than those that the scan found; the oldest operation is never refused.
//! Checked over all states: a final state is reachable from each, and has no locks or waiters left.

use super::borrower::{Borrower, Progress};
use super::locks::{Decision, Locks, Parked, Sweep};
use super::{Keys, LockRequest, Scope};
use crate::commands;
use crate::config::Mode;
use crate::core::registry::Registry;
use crate::core::session::Session;
use crate::dispatch::mesh::{Item, NewItem, OperationId, Origin};
use kvshard::command::ArgsBuf;
use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

/// An operation of a core, and what it needs.
#[derive(Clone, Debug)]
struct Wanted {
    core: usize,
    needs: Vec<(usize, Scope)>,
}

/// A command that a client sends to a shard by way of another core.
#[derive(Clone)]
struct Sent {
    from: usize,
    to: usize,
    args: ArgsBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Phase {
    NotBegun,
    Asks,
    Holds,
    /// Was refused, and waits to retry.
    Rests,
    Ended,
}

#[derive(Clone)]
enum Message {
    Lock(LockRequest),
    Release(usize),
    Command(usize),
}

/// An answer to the operation with this number.
#[derive(Clone, Copy, Hash)]
enum Answer {
    Granted { operation: usize, shard: usize },
    Refused { operation: usize },
}

impl Answer {
    fn operation(self) -> usize {
        let (Answer::Granted { operation, .. } | Answer::Refused { operation }) = self;
        operation
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Begin(usize),
    AskAgain(usize),
    End(usize),
    Send(usize),
    /// The first request from one core to another arrives.
    Request(usize, usize),
    Answer(usize, usize),
}

/// What does not change from step to step.
struct Setting<'a> {
    registry: &'a Registry,
    operations: Vec<Wanted>,
    commands: Vec<Sent>,
}

impl Setting<'_> {
    fn is_scan(&self, command: usize) -> bool {
        self.commands[command].args.args().at(0) == b"SCAN"
    }
}

#[derive(Clone)]
struct World {
    locks: Vec<Locks>,
    operations: Vec<(Phase, Borrower<()>)>,
    /// For each shard the operations that hold something of it, from the grant to the arrival of the release.
    holders: Vec<Vec<usize>>,
    /// For each shard the operations, and the commands, that wait there.
    waiting: Vec<Vec<usize>>,
    parked: Vec<Vec<usize>>,
    /// The youngest holder that the scan found when it was parked.
    found_by_scan: Option<usize>,
    /// By sender, then receiver.
    requests: Vec<Vec<VecDeque<Message>>>,
    answers: Vec<Vec<VecDeque<Answer>>>,
    sent: usize,
    /// Commands that have run, in their order.
    ran: Vec<usize>,
}

fn overlap(one: &Scope, other: &Scope) -> bool {
    match (one, other) {
        (Scope::Keys { keys, .. }, Scope::Keys { keys: others, .. }) => keys.iter().any(|key| others.contains(key)),
        _ => true,
    }
}

impl World {
    fn new(setting: &Setting<'_>, cores: usize) -> World {
        let operations = setting.operations.iter().enumerate();
        World {
            locks: vec![Locks::default(); cores],
            operations: operations
                .map(|(at, wanted)| (Phase::NotBegun, Borrower::new(at as u64 + 1, wanted.needs.clone())))
                .collect(),
            holders: vec![Vec::new(); cores],
            waiting: vec![Vec::new(); cores],
            parked: vec![Vec::new(); cores],
            found_by_scan: None,
            requests: vec![vec![VecDeque::new(); cores]; cores],
            answers: vec![vec![VecDeque::new(); cores]; cores],
            sent: 0,
            ran: Vec::new(),
        }
    }

    fn steps(&self, setting: &Setting<'_>) -> Vec<Step> {
        let cores = self.locks.len();
        let lanes = || (0..cores).flat_map(|from| (0..cores).map(move |to| (from, to)));
        // An answer other than the operation's last affects nothing else, so its timing need not be varied.
        let is_not_last = |&(from, to): &(usize, usize)| {
            let first: Option<&Answer> = self.answers[from][to].front();
            first.is_some_and(|answer| self.operations[answer.operation()].1.answers_due() > 1)
        };
        if let Some((from, to)) = lanes().find(is_not_last) {
            return vec![Step::Answer(from, to)];
        }
        let mut steps = Vec::new();
        let mut older_have_begun = true;
        for (at, (phase, _)) in self.operations.iter().enumerate() {
            match phase {
                // Tickets are taken in the order in which operations begin.
                Phase::NotBegun if older_have_begun => steps.push(Step::Begin(at)),
                Phase::Rests => steps.push(Step::AskAgain(at)),
                Phase::Holds => steps.push(Step::End(at)),
                Phase::NotBegun | Phase::Asks | Phase::Ended => {}
            }
            older_have_begun = *phase != Phase::NotBegun;
        }
        if self.sent < setting.commands.len() {
            steps.push(Step::Send(self.sent));
        }
        steps.extend(lanes().filter(|&(from, to)| !self.requests[from][to].is_empty()).map(|(from, to)| Step::Request(from, to)));
        steps.extend(lanes().filter(|&(from, to)| !self.answers[from][to].is_empty()).map(|(from, to)| Step::Answer(from, to)));
        steps
    }

    fn take(&mut self, setting: &Setting<'_>, step: Step) {
        match step {
            Step::Begin(at) | Step::AskAgain(at) => self.ask(setting, at),
            Step::End(at) => {
                self.operations[at].0 = Phase::Ended;
                self.give_back(setting, at);
            }
            Step::Send(at) => {
                self.sent += 1;
                let Sent { from, to, .. } = setting.commands[at];
                self.requests[from][to].push_back(Message::Command(at));
            }
            Step::Request(from, to) => match self.requests[from][to].pop_front().expect("a possible step") {
                Message::Lock(request) => self.lock(setting, to, request),
                Message::Release(at) => self.release(setting, to, at),
                Message::Command(at) => self.command(setting, to, at),
            },
            Step::Answer(from, to) => {
                let (at, progress) = match self.answers[from][to].pop_front().expect("a possible step") {
                    Answer::Granted { operation, shard } => (operation, self.operations[operation].1.granted(shard, ())),
                    Answer::Refused { operation } => (operation, self.operations[operation].1.refused()),
                };
                match progress {
                    Progress::Waits => {}
                    Progress::Holds => self.operations[at].0 = Phase::Holds,
                    Progress::Refused => {
                        self.operations[at].0 = Phase::Rests;
                        self.give_back(setting, at);
                    }
                }
            }
        }
    }

    // ---- what `operation` does ----

    fn ask(&mut self, setting: &Setting<'_>, at: usize) {
        let own = setting.operations[at].core;
        let (phase, borrower) = &mut self.operations[at];
        *phase = Phase::Asks;
        let requests = borrower.ask(OperationId { core: own as u16, index: at as u32, generation: 0 }, true, None);
        let (here, elsewhere): (Vec<_>, Vec<_>) = requests.into_iter().partition(|(shard, _)| *shard == own);
        elsewhere.into_iter().for_each(|(shard, request)| self.requests[own][shard].push_back(Message::Lock(request)));
        here.into_iter().for_each(|(shard, request)| self.lock(setting, shard, request));
    }

    fn give_back(&mut self, setting: &Setting<'_>, at: usize) {
        let own = setting.operations[at].core;
        let granted = self.operations[at].1.take();
        for &(shard, ()) in granted.iter().filter(|(shard, ())| *shard != own) {
            self.requests[own][shard].push_back(Message::Release(at));
        }
        if granted.iter().any(|(shard, ())| *shard == own) {
            self.release(setting, own, at);
        }
    }

    // ---- what `lender` does ----

    fn lock(&mut self, setting: &Setting<'_>, shard: usize, request: LockRequest) {
        let operation = request.from.index as usize;
        let decision = self.locks[shard].request(request);
        if matches!(decision, Decision::Waits) {
            self.waiting[shard].push(operation);
        }
        let is_refused = matches!(decision, Decision::Refused(_));
        self.answer(setting, shard, decision);
        if !is_refused {
            self.reconsider(setting, shard);
        }
    }

    fn release(&mut self, setting: &Setting<'_>, shard: usize, at: usize) {
        self.holders[shard].retain(|&holder| holder != at);
        let ticket = self.operations[at].1.ticket;
        match self.operations[at].1.scope(shard) {
            Scope::Shard => self.locks[shard].release_shard(ticket, None),
            Scope::Keys { keys, .. } => self.locks[shard].release_keys(ticket, keys),
        }
        let mut sweep = Sweep::default();
        while let Some(parked) = self.locks[shard].next_runnable(&mut sweep) {
            let Parked::Command { item, .. } = parked else { unreachable!("only commands are sent") };
            self.run(setting, shard, item.origin.index as usize);
        }
        self.reconsider(setting, shard);
    }

    fn reconsider(&mut self, setting: &Setting<'_>, shard: usize) {
        for decision in self.locks[shard].reconsider() {
            self.answer(setting, shard, decision);
        }
    }

    fn answer(&mut self, setting: &Setting<'_>, shard: usize, decision: Decision) {
        match decision {
            Decision::Granted(request) => {
                let operation = request.from.index as usize;
                for &holder in &self.holders[shard] {
                    let held = self.operations[holder].1.scope(shard);
                    assert!(!overlap(held, &request.scope), "{holder} and {operation} hold the same of shard {shard}");
                }
                self.waiting[shard].retain(|&other| other != operation);
                for &older in self.waiting[shard].iter().filter(|&&other| other < operation) {
                    let awaited = self.operations[older].1.scope(shard);
                    assert!(!overlap(awaited, &request.scope), "{operation} gets what {older} has waited for");
                }
                let is_scan_due = self.parked[shard].iter().any(|&at| setting.is_scan(at))
                    && self.holders[shard].iter().all(|&holder| Some(holder) > self.found_by_scan);
                assert!(!is_scan_due, "{operation} gets keys of shard {shard}, and a scan starves");
                self.holders[shard].push(operation);
                self.answers[shard][usize::from(request.from.core)].push_back(Answer::Granted { operation, shard });
            }
            Decision::Refused(from) => {
                let operation = from.index as usize;
                self.waiting[shard].retain(|&other| other != operation);
                let lives =
                    |at: usize| self.operations[at].0 != Phase::Ended || self.holders.iter().any(|held| held.contains(&at));
                assert!((0..operation).any(lives), "{operation} is the oldest, and was refused");
                self.answers[shard][setting.operations[operation].core].push_back(Answer::Refused { operation });
            }
            Decision::Waits => {}
        }
    }

    // ---- what `remote` does ----

    fn command(&mut self, setting: &Setting<'_>, shard: usize, at: usize) {
        let args = &setting.commands[at].args;
        let command = setting.registry.find(args.args()).expect("a command");
        let locks = &mut self.locks[shard];
        if locks.blocks(command, args.args()) {
            let origin = Origin { core: 0, index: at as u32, generation: 0, place: 0 };
            let item = Item::alone(NewItem { origin, session: Session::NOBODY, command, may_block: false, key: None });
            locks.park_command(item, args.args());
            self.parked[shard].push(at);
            if setting.is_scan(at) {
                self.found_by_scan = self.holders[shard].iter().copied().max();
            }
        } else {
            self.run(setting, shard, at);
        }
    }

    fn run(&mut self, setting: &Setting<'_>, shard: usize, at: usize) {
        let args = setting.commands[at].args.args();
        let needs = if setting.is_scan(at) { Scope::Shard } else { on(shard, &[args.at(1)]).1 };
        self.parked[shard].retain(|&other| other != at);
        for &holder in &self.holders[shard] {
            assert!(!overlap(self.operations[holder].1.scope(shard), &needs), "command {at} runs on what {holder} holds");
        }
        self.ran.push(at);
    }

    // ---- comparing ----

    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.locks.iter().for_each(|locks| locks.hash_state(&mut hasher));
        for (phase, borrower) in &self.operations {
            phase.hash(&mut hasher);
            borrower.hash_state(&mut hasher);
        }
        for request in self.requests.iter().flatten() {
            request.len().hash(&mut hasher);
            for message in request {
                match message {
                    Message::Lock(request) => (0, request.from.index as usize).hash(&mut hasher),
                    Message::Release(at) => (1, *at).hash(&mut hasher),
                    Message::Command(at) => (2, *at).hash(&mut hasher),
                }
            }
        }
        (&self.answers, self.sent, &self.ran, self.found_by_scan).hash(&mut hasher);
        hasher.finish()
    }

    /// Checks a final state: no operation, lock or command may be left over.
    fn assert_at_rest(&self, setting: &Setting<'_>) {
        assert!(self.operations.iter().all(|(phase, _)| *phase == Phase::Ended), "an operation waits for ever");
        assert!(self.locks.iter().all(Locks::is_at_rest), "a lock is left over");
        assert_eq!(self.ran.len(), setting.commands.len(), "a command waits for ever");
        // One client's commands on one key run in their order.
        for (place, &at) in self.ran.iter().enumerate() {
            let overtaken = self.ran[place..].iter().any(|&later| {
                let (one, other) = (&setting.commands[later], &setting.commands[at]);
                later < at && (one.from, one.to, one.args.args().get(1)) == (other.from, other.to, other.args.args().get(1))
            });
            assert!(!overtaken, "command {at} has overtaken one on its key");
        }
    }
}

/// Explores all states and returns their number.
fn explore(setting: &Setting<'_>, cores: usize) -> usize {
    let first = World::new(setting, cores);
    let mut numbers = HashMap::from([(first.fingerprint(), 0usize)]);
    // For each state, the predecessor and the step by which it was first reached.
    let mut came_by: Vec<Option<(usize, Step)>> = vec![None];
    let mut before: Vec<Vec<usize>> = vec![Vec::new()];
    let mut ends = Vec::new();
    let mut queue = VecDeque::from([(0, first)]);
    while let Some((number, world)) = queue.pop_front() {
        let steps = world.steps(setting);
        let story = Story { setting, came_by: &came_by, at: number, next: None };
        if steps.is_empty() {
            world.assert_at_rest(setting);
            ends.push(number);
        }
        drop(story);
        for step in steps {
            let story = Story { setting, came_by: &came_by, at: number, next: Some(step) };
            let mut next = world.clone();
            next.take(setting, step);
            drop(story);
            let known = numbers.len();
            let found = *numbers.entry(next.fingerprint()).or_insert(known);
            if found == known {
                came_by.push(Some((number, step)));
                before.push(Vec::new());
                queue.push_back((found, next));
            }
            before[found].push(number);
        }
    }
    let mut reaches_end = vec![false; before.len()];
    while let Some(number) = ends.pop() {
        if !std::mem::replace(&mut reaches_end[number], true) {
            ends.extend(&before[number]);
        }
    }
    if let Some(at) = reaches_end.iter().position(|reaches| !reaches) {
        let _story = Story { setting, came_by: &came_by, at, next: None };
        panic!("from here the end can't be reached");
    }
    before.len()
}

/// Prints the steps that have led to a state, if the test fails there.
struct Story<'a> {
    setting: &'a Setting<'a>,
    came_by: &'a [Option<(usize, Step)>],
    at: usize,
    next: Option<Step>,
}

impl Drop for Story<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let (mut steps, mut at) = (Vec::from_iter(self.next), self.at);
        while let Some((before, step)) = self.came_by[at] {
            steps.push(step);
            at = before;
        }
        steps.reverse();
        eprintln!("operations: {:?}\nsteps: {steps:?}", self.setting.operations);
    }
}

/// These keys of a shard.
fn on(shard: usize, keys: &[&[u8]]) -> (usize, Scope) {
    let keys: Keys = keys.iter().map(|&key| key.into()).collect();
    (shard, Scope::Keys { keys, db: Some(0) })
}

fn whole(cores: usize) -> Vec<(usize, Scope)> {
    (0..cores).map(|shard| (shard, Scope::Shard)).collect()
}

fn sent(from: usize, to: usize, line: &str) -> Sent {
    Sent { from, to, args: ArgsBuf::from_line(line) }
}

/// Every pair of operations on up to two keys of each of two shards, or on both whole shards, begun on the same or different
/// cores.
#[test]
fn two_operations_on_two_shards_always_end() {
    let registry = commands::registry(Mode::Standalone);
    let choices: [&[&[u8]]; 4] = [&[], &[b"a"], &[b"b"], &[b"a", b"b"]];
    let mut all_needs = vec![whole(2)];
    for (first, second) in choices.iter().flat_map(|first| choices.iter().map(move |second| (first, second))) {
        let names_keys = |need: &(usize, Scope)| matches!(&need.1, Scope::Keys { keys, .. } if !keys.is_empty());
        all_needs.push([on(0, first), on(1, second)].into_iter().filter(names_keys).collect());
    }
    all_needs.retain(|needs| !needs.is_empty());
    let mut states = 0;
    for (older, younger) in all_needs.iter().flat_map(|older| all_needs.iter().map(move |younger| (older, younger))) {
        for core in 0..2 {
            let operations = vec![Wanted { core: 0, needs: older.clone() }, Wanted { core, needs: younger.clone() }];
            states += explore(&Setting { registry: &registry, operations, commands: Vec::new() }, 2);
        }
    }
    println!("{states} states");
}

/// Two operations, interleaved with one client's commands, including a scan.
#[test]
fn commands_between_operations_run_in_order() {
    let registry = commands::registry(Mode::Standalone);
    let both = |key: &[u8]| vec![on(0, &[key]), on(1, &[key])];
    let mut states = 0;
    for needs in [[both(b"a"), both(b"a")], [both(b"a"), both(b"b")], [both(b"b"), whole(2)], [whole(2), both(b"a")]] {
        for lines in [["SET a 1", "GET a"], ["SCAN 0", "SET a 1"], ["SET a 1", "SCAN 0"], ["MSET a 1 b 1", "GET a"]] {
            let operations = needs.iter().enumerate().map(|(core, needs)| Wanted { core, needs: needs.clone() }).collect();
            let commands = lines.iter().map(|line| sent(1, 0, line)).collect();
            states += explore(&Setting { registry: &registry, operations, commands }, 2);
        }
    }
    println!("{states} states");
}

/// Three operations on different keys, which could take turns at keeping a scan parked.
#[test]
fn operations_in_relay_do_not_starve_a_scan() {
    let registry = commands::registry(Mode::Standalone);
    let operations = [b"a", b"b", b"c"].iter().enumerate().map(|(core, key)| Wanted { core, needs: vec![on(0, &[*key])] });
    let setting = Setting { registry: &registry, operations: operations.collect(), commands: vec![sent(1, 0, "SCAN 0")] };
    println!("{} states", explore(&setting, 3));
}

/// Three operations that need the same keys, begun on any cores, including one whose shard is not needed.
#[test]
fn three_operations_on_two_shards_always_end() {
    let registry = commands::registry(Mode::Standalone);
    let both = || vec![on(0, &[b"a"]), on(1, &[b"a"])];
    let one = || vec![on(0, &[b"a"])];
    // While the oldest operation waits for one key, a younger one must not get its other key.
    let overlapping = || [vec![on(0, &[b"a", b"b"])], vec![on(0, &[b"b"])], vec![on(0, &[b"a"])]];
    let mut states = 0;
    for needs in
        [[both(), both(), both()], [both(), both(), one()], [both(), one(), both()], [one(), both(), both()], overlapping()]
    {
        for places in 0..27 {
            let cores = [places % 3, places / 3 % 3, places / 9];
            let operations = needs.iter().zip(cores).map(|(needs, core)| Wanted { core, needs: needs.clone() }).collect();
            states += explore(&Setting { registry: &registry, operations, commands: Vec::new() }, 3);
        }
    }
    println!("{states} states");
}

/// Three operations that each share a key with the next, in a circle; and with one that needs everything.
#[test]
fn three_operations_on_three_shards_always_end() {
    let registry = commands::registry(Mode::Standalone);
    let pair = |one: usize, other: usize| vec![on(one.min(other), &[b"a"]), on(one.max(other), &[b"a"])];
    let all = || vec![on(0, &[b"a"]), on(1, &[b"a"]), on(2, &[b"a"])];
    let circle = || [pair(0, 1), pair(1, 2), pair(2, 0)];
    let mut states = 0;
    for needs in [circle(), [all(), all(), all()], [pair(0, 1), whole(3), pair(1, 2)], [whole(3), all(), whole(3)]] {
        for cores in [[0, 1, 2], [1, 2, 0], [2, 0, 1]] {
            let operations = needs.iter().zip(cores).map(|(needs, core)| Wanted { core, needs: needs.clone() }).collect();
            states += explore(&Setting { registry: &registry, operations, commands: Vec::new() }, 3);
        }
    }
    println!("{states} states");
}
