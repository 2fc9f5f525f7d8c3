//! Runs a command's tasks wherever the documents of its index are.
//!
//! Another node gets the command itself, with the coordinator's settings, and runs the same handler. There [`Job::gather`] sends the
//! finished tasks back instead of going on with them.

use super::transfer::{Receiver, Sender};
use super::{RequestKind, call, definitions, owners};
use crate::catalog::versions::EntryKind;
use crate::cluster::{Answers, Role, Share, Transfer};
use crate::command::{Context, SearchAction, Task, Then};
use crate::indexes::Reader;
use crate::schema::Definition;
use crate::settings::Settings;
use crate::wire::{Decoder, Encoder, MALFORMED, encode};
use kvshard::{Args, Error, Reply};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

const BEHIND: Error = Error::Text("TRYAGAIN The definition of the index has not reached every node yet");
const DIFFERENT: Error =
    Error::Text("ERR Another node has a different index of this name; if that lasts, drop the index and create it again");

#[derive(Clone)]
pub(crate) struct Job {
    definition: Arc<Definition>,
    side: Side,
}

#[derive(Clone)]
enum Side {
    Local,
    /// The encoded command, and the step that it has come to.
    Coordinator {
        command: Arc<[u8]>,
        step: Vec<u8>,
    },
    Participant(Arc<Assignment>),
}

/// What a coordinator has sent with its command.
pub struct Assignment {
    definition: Arc<Definition>,
    share: Arc<Share>,
    step: Vec<u8>,
    input: Vec<u8>,
}

impl Job {
    /// For the command `name` on the index that `args` names first.
    pub(crate) fn new(context: &Context<'_>, name: &str, args: Args<'_>, reply: &Reply<'_>) -> Result<Job, Error> {
        if let Role::Participant(part) = &context.role {
            return Ok(Job { definition: part.definition.clone(), side: Side::Participant(part.clone()) });
        }
        let definition = context.index(args.at(1))?;
        if matches!(context.role, Role::Standalone) {
            return Ok(Job::local(definition));
        }
        let command = encode(|out| {
            out.count(args.len()).bytes(name.as_bytes()).bytes(&definition.name);
            args.from(2).iter().fold(&mut *out, Encoder::bytes);
            out.list(context.catalog.version(&(EntryKind::Index, definition.name.clone())), Encoder::number);
            context.settings.encode(out).flag(reply.resp3)
        });
        Ok(Job { definition: definition.clone(), side: Side::Coordinator { command: command.into(), step: Vec::new() } })
    }

    /// For this node's documents, whether other nodes have more or not.
    pub(crate) fn local(definition: &Arc<Definition>) -> Job {
        Job { definition: definition.clone(), side: Side::Local }
    }

    pub(crate) fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }

    pub(crate) fn is_part(&self) -> bool {
        matches!(self.side, Side::Participant(_))
    }

    /// Tells other nodes which of the command's steps the next tasks belong to.
    pub(crate) fn at_step(&self, write: impl FnOnce(&mut Encoder) -> &mut Encoder) -> Job {
        let mut job = self.clone();
        if let Side::Coordinator { step, .. } = &mut job.side {
            *step = encode(write);
        }
        job
    }

    /// What the coordinator has given to [`Job::at_step`], if anything.
    pub(crate) fn step(&self) -> Option<Decoder<'_>> {
        let Side::Participant(part) = &self.side else { return None };
        (!part.step.is_empty()).then(|| Decoder::new(&part.step))
    }

    /// What the coordinator has given to [`Job::gather`].
    pub(crate) fn input(&self) -> Option<Decoder<'_>> {
        if let Side::Participant(part) = &self.side { Some(Decoder::new(&part.input)) } else { None }
    }

    /// Whether this node has all documents now. Fails if it has not, and cannot ask for the others.
    pub(crate) fn is_local(&self, context: &Context<'_>) -> Result<bool, Error> {
        match (&self.side, &context.role) {
            (Side::Local | Side::Participant(_), _) => Ok(true),
            (Side::Coordinator { .. }, Role::Coordinator { .. }) => Ok(context.check_whole(&self.definition).is_ok()),
            (Side::Coordinator { .. }, _) => context.check_whole(&self.definition).map(|()| true),
        }
    }

    /// Runs a task on each shard that may have documents, and gives the tasks to `then`.
    pub(crate) fn gather<T: Task + Transfer>(
        self,
        context: &Context<'_>,
        input: Vec<u8>,
        task: impl Fn(Reader) -> T + 'static,
        then: impl Then<Vec<T>>,
    ) -> Result<SearchAction, Error> {
        if !self.is_local(context)? {
            return Ok(self.ask(context, &input, task, then));
        }
        let share = if let Side::Participant(part) = &self.side { Some(&part.share) } else { None };
        let tasks: Vec<T> = (0..context.shards).map(|_| task(Reader::new(&self.definition, share.cloned()))).collect();
        Ok(SearchAction::scatter(tasks, move |tasks, context, reply| match self.is_local(context)? {
            _ if self.is_part() => Ok(Sender::new(tasks).run(reply)),
            true => then(tasks, context, reply),
            // A slot has begun to leave meanwhile.
            false => Ok(self.ask(context, &input, task, then)),
        }))
    }

    fn ask<T: Task + Transfer>(
        self,
        context: &Context<'_>,
        input: &[u8],
        task: impl Fn(Reader) -> T + 'static,
        then: impl Then<Vec<T>>,
    ) -> SearchAction {
        let Job { definition, side: Side::Coordinator { command, step } } = self else { unreachable!("other jobs are local") };
        let rest = encode(|out| {
            out.count(definition.fields.len())
                .number(fingerprint(&definition))
                .flag(context.returns_partial)
                .bytes(&step)
                .bytes(input)
        });
        let body = [&command[..], &rest].concat();
        let [audience, again] = [(); 2].map(|()| owners(&definition));
        let receive = move |answers: Result<Answers, Error>, context: &mut Context<'_>, reply: &mut Reply<'_>| {
            Receiver::new(answers?, move || task(Reader::new(&definition, None))).run(context, reply, then)
        };
        RequestKind::Query.ask(audience, &body.clone(), move |answers, context, reply| match answers {
            Err(error) if error.text() == BEHIND.text() => {
                Ok(definitions::synchronize(context, move |_, _, _| Ok(RequestKind::Query.ask(again, &body, receive))))
            }
            answers => receive(answers, context, reply),
        })
    }
}

/// Runs a coordinator's command on this node's share of the documents.
pub(super) fn take_part(context: &mut Context<'_>, input: &mut Decoder<'_>, share: Share) -> Result<SearchAction, Error> {
    let command = input.command()?;
    let name = command.args().at(1);
    if context.catalog.version(&(EntryKind::Index, name.into())) < input.option(Decoder::number)? {
        return Err(BEHIND);
    }
    let settings = Settings::decode(input)?;
    let resp3 = input.flag()?;
    let mut definition = context.index(name)?.clone();
    let fields = input.count()?;
    if fields < definition.fields.len() {
        Arc::make_mut(&mut definition).fields.truncate(fields);
    }
    if fingerprint(&definition) != input.number()? {
        return Err(DIFFERENT);
    }
    context.returns_partial = input.flag()?;
    let part = Assignment { definition, share: Arc::new(share), step: input.bytes()?.to_vec(), input: input.bytes()?.to_vec() };
    let mut unused = Vec::new();
    let mut form = Reply::new(&mut unused, resp3);
    form.version = settings.version;
    let as_coordinator = &mut Context { settings: &settings, role: Role::Participant(Arc::new(part)), ..context.clone() };
    Some(call(as_coordinator, command.args(), false, &mut form)?)
        .filter(|action| matches!(action, SearchAction::Round(_)))
        .ok_or(MALFORMED)
}

/// Differs for definitions that cover other keys or give other columns.
fn fingerprint(definition: &Definition) -> u64 {
    xxh3_64(&encode(|out| {
        out.bytes(definition.source.name().as_bytes()).list(&definition.prefixes, |out, prefix| out.bytes(prefix));
        out.list(definition.rule_texts(), |out, text| out.list(text, Encoder::bytes));
        out.list(&definition.fields, |out, field| {
            out.bytes(&field.identifier.text).bytes(&field.name).bytes(field.kind.name().as_bytes()).flag(field.sortable)
        })
    }))
}
