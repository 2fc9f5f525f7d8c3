//! Commands that the node runs in fragments. The oracle divides and merges them by rules of its own, and runs each fragment when the
//! node's shard does.

use super::{Oracle, Ran, shown};
use crate::core::registry::Run;
use crate::core::session::Session;
use crate::simulation::node::REGISTRY;
use crate::simulation::workload::{self, KEYS};
use crate::simulation::{caches, scan};
use kvshard::command::ArgsBuf;
use kvshard::exec::ShardCommand;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::{ClientId, KeyHasher};
use kvshard::{Args, Flags, Reply, Route, ShardId};
use std::collections::BTreeMap;

/// Operation and step.
type StepId = (u64, u32);

pub(crate) struct InFragments {
    session: Session,
    args: ArgsBuf,
    hasher: KeyHasher,
    /// The effect group of its transaction.
    group: usize,
    /// The replies of the fragments that have run, by shard.
    replies: BTreeMap<ShardId, Vec<u8>>,
}

impl InFragments {
    fn shard_of(&self, key: &[u8]) -> ShardId {
        self.hasher.shard_of(SlotId::of_key(key))
    }

    /// How many arguments each key has, with itself. `None`: the command is not divided by its keys.
    fn step(&self) -> Option<usize> {
        let args = self.args.args();
        match &args.at(0).to_ascii_uppercase()[..] {
            b"MGET" | b"DEL" | b"UNLINK" | b"EXISTS" | b"TOUCH" => Some(1),
            b"MSET" if args.len() % 2 == 1 => Some(2),
            _ => None,
        }
    }

    fn is_global(&self) -> bool {
        command_of(self.args.args()).spec.route != Route::Keys
    }

    /// The shard of each key.
    fn owners(&self, step: usize) -> impl Iterator<Item = ShardId> {
        self.args.args().iter().skip(1).step_by(step).map(|key| self.shard_of(key))
    }

    fn fragment(&self, shard: ShardId) -> ArgsBuf {
        let (args, Some(step)) = (self.args.args(), self.step()) else { return self.args.clone() };
        let words: Vec<&[u8]> = args.iter().skip(1).collect();
        let own = words.chunks(step).filter(|group| self.shard_of(group[0]) == shard).flatten();
        ArgsBuf::from_slices(&[args.at(0)].iter().chain(own).copied().collect::<Vec<_>>())
    }

    fn is_complete(&self) -> bool {
        match self.step() {
            Some(step) => self.owners(step).all(|shard| self.replies.contains_key(&shard)),
            None if self.is_global() => self.replies.len() == usize::from(self.hasher.shards()),
            None => !self.replies.is_empty(),
        }
    }

    fn merged(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, self.session.resp3);
        match &self.args.args().at(0).to_ascii_uppercase()[..] {
            b"MGET" => {
                let mut rests: BTreeMap<_, _> =
                    self.replies.iter().map(|(shard, part)| (shard, elements(part).into_iter())).collect();
                reply.array(self.owners(1).count());
                self.owners(1)
                    .for_each(|shard| reply.encoded(rests.get_mut(&shard).and_then(Iterator::next).expect("one for each key")));
            }
            b"DEL" | b"UNLINK" | b"EXISTS" | b"TOUCH" | b"DBSIZE" => {
                reply.integer(self.replies.values().filter_map(|part| workload::number(part)).sum());
            }
            name @ (b"KEYS" | b"SCAN") => {
                // Such a SCAN asks for more keys than there are.
                let head: &[u8] = if name == b"SCAN" { b"*2\r\n$1\r\n0\r\n" } else { b"" };
                let is_own = |shard: ShardId, element: &[u8]| {
                    self.shard_of(element.split(|&byte| byte == b'\n').nth(1).unwrap_or_default().trim_ascii_end()) == shard
                };
                let own = self
                    .replies
                    .iter()
                    .flat_map(|(&shard, part)| elements(&part[head.len()..]).into_iter().filter(move |key| is_own(shard, key)));
                reply.encoded(head);
                reply.array(own.clone().count());
                own.for_each(|key| reply.encoded(key));
            }
            _ => reply.encoded(self.replies.values().next().expect("it is complete")),
        }
        out
    }
}

fn command_of(args: Args<'_>) -> &'static ShardCommand {
    let is_bound = workload::as_sent(args).len() < args.len();
    let found = REGISTRY.find(args).and_then(|command| if is_bound { command.bound } else { Some(command) });
    let Some(Run::Shard(command)) = found.map(|command| command.run) else { panic!("only shards run fragments") };
    command
}

/// The elements of an array of strings and nulls.
fn elements(reply: &[u8]) -> Vec<&[u8]> {
    let line_len = |bytes: &[u8]| bytes.iter().position(|&byte| byte == b'\n').expect("a line") + 1;
    let (mut rest, mut all) = (&reply[line_len(reply)..], Vec::new());
    while !rest.is_empty() {
        let head = line_len(rest);
        let length = std::str::from_utf8(&rest[1..head - 2]).ok().and_then(|digits| digits.parse::<usize>().ok());
        all.extend(rest.split_off(..head + length.map_or(0, |length| length + 2)));
    }
    all
}

impl Oracle {
    pub(super) fn split(&mut self, (txn_id, first): StepId, session: Session, commands: Vec<ArgsBuf>, hasher: &KeyHasher) {
        self.groups += 1;
        self.order.begin(self.groups);
        for (step, args) in (first..).zip(commands).filter(|(_, args)| !scan::is_call(args.args())) {
            let command = InFragments { session, args, hasher: hasher.clone(), group: self.groups, replies: BTreeMap::new() };
            self.in_fragments.insert((txn_id, step), command);
        }
    }

    pub(super) fn run_fragment(&mut self, id: StepId, shard: ShardId, now: i64) {
        let Some(mut whole) = self.in_fragments.remove(&id) else { return };
        let (Session { client, db, resp3, .. }, fragment) = (whole.session, whole.fragment(shard));
        let (db, command) = (db as usize, command_of(fragment.args()));
        let request = whole.session.request(command, fragment.args(), now);
        if command.spec.flags.has(Flags::WRITE) && self.is_still() {
            self.faults.push(format!("client {} writes during a pause: {}", client.0, shown(fragment.args())));
        }
        let (is_unsure, reads) = (self.is_unsure(command, db, request.args), caches::reads(&request, &self.shard, &self.history));
        let is_own = |key: &[u8]| whole.shard_of(key) == shard;
        let outer = self.blocks.insert(client, whole.group);
        if whole.is_global() {
            self.note_access(client, request.args, KEYS.into_iter().map(str::as_bytes).filter(|key| is_own(key)));
        }
        let (mut reply, _, effect) = self.execute(request);
        self.blocks.remove(&client);
        self.blocks.extend(outer.map(|group| (client, group)));
        let living = self.living(db, now, is_own);
        if &request.args[0] == b"DBSIZE" {
            let mut present = 0;
            self.shard.dbs()[db].for_each(|key, _, _| present += usize::from(is_own(key)));
            reply = format!(":{present}\r\n").into_bytes();
        }
        self.commands += 1;
        let all = self.ran.entry(client).or_default();
        if whole.replies.is_empty() {
            all.push_back(Ran {
                args: whole.args.clone(),
                reply: Some(b"?".to_vec()),
                db,
                resp3,
                step: Some(id),
                transaction: whole.group,
                ..Ran::default()
            });
        }
        let ran = all.iter_mut().rfind(|ran| ran.step == Some(id)).expect("it was added with the first fragment");
        ran.moments.extend(fragment.args().iter().skip(1).map(|key| (key.to_vec(), self.commands)));
        (ran.effect, ran.living, ran.is_unsure) = (effect.or(ran.effect), ran.living + living, ran.is_unsure || is_unsure);
        ran.reads.extend(reads);
        if whole.replies.insert(shard, reply).is_some() {
            self.faults.push(format!("shard {shard} runs {} twice", shown(fragment.args())));
        }
        self.in_fragments.insert(id, whole);
    }

    /// Completes the replies of an operation. A transaction that some shard has refused must not have changed anything, unless
    /// the node is replacing its data set.
    pub(super) fn end_split(&mut self, txn_id: u64, is_void: bool) {
        let ids: Vec<StepId> = self.in_fragments.range((txn_id, 0)..=(txn_id, u32::MAX)).map(|(id, _)| *id).collect();
        let steps: Vec<(StepId, InFragments)> = ids.iter().filter_map(|id| self.in_fragments.remove_entry(id)).collect();
        for (id, whole) in &steps {
            self.order.end(whole.group);
            let all = self.ran.entry(whole.session.client).or_default();
            let Some(at) = all.iter().rposition(|ran| ran.step == Some(*id)) else { continue };
            if !is_void && steps.iter().all(|(_, other)| other.group != whole.group || other.is_complete()) {
                all[at].reply = Some(whole.merged());
            } else if all.remove(at).is_some_and(|ran| ran.effect.is_some()) && !self.may_follow {
                self.faults.push(format!("only a part of the transaction with {} has run", shown(whole.args.args())));
            }
        }
    }

    /// Checks that the access of a client's command to those of `words` that are keys fits into a serial order.
    pub(super) fn note_access<'a>(&mut self, client: ClientId, args: Args<'_>, words: impl Iterator<Item = &'a [u8]>) {
        let keys = words.filter_map(|word| KEYS.iter().position(|key| key.as_bytes() == word)).fold(0, |all, at| all | 1 << at);
        if !self.order.access(self.blocks.get(&client).copied(), keys) {
            self.faults.push(format!("{} runs both before and after another transaction", shown(args)));
        }
    }
}
