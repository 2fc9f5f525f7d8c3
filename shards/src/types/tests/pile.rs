//! A small type that exists only in tests: a pile of strings with a label, stored as a module type.

use crate::codec::commands::ITEMS_PER_COMMAND;
use crate::codec::rdb::{CodecError, RDB_VERSION, Reader, ValueWriter};
use crate::command::{Args, ArgsBuf, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::defrag::{Mover, Progress};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::types::{DataType, Decoding, Description, Digest, Examples, Identity, Position, RdbId};

pub(crate) static IDENTITY: Identity = Identity {
    name: "test-pile",
    group: "module",
    acl_category: Some("pile"),
    event_class: NotifyFlags::MODULE,
    // Version 1 has no label.
    rdb_id: RdbId::Module { name: b"test-pile", written: 2, read: &[1, 2] },
    rdb_version: RDB_VERSION,
    requirement: "a pile, which only tests have",
    digest_number: 5,
};

pub(crate) static PILE: Description = Description {
    identity: &IDENTITY,
    decode,
    commands: &[&PUSH, &POP, &LABEL, &SHOW],
    examples: Examples {
        build: &["PILE.PUSH key v Word AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", "PILE.LABEL key -7"],
        large: None,
        grow: "PILE.PUSH key i",
        modify: &["PILE.PUSH key v v", "PILE.POP key", "PILE.POP key", "PILE.LABEL key n"],
        read: &["PILE.SHOW key"],
    },
};

#[derive(Clone, Default)]
pub(crate) struct Pile {
    pub label: i64,
    pub items: Vec<Box<[u8]>>,
}

impl Pile {
    /// Up to `most` items from a position on, and the position behind them if more follow.
    fn slice(&self, from: Position, most: usize) -> (&[Box<[u8]>], Option<Position>) {
        let start = from.index as usize;
        let end = self.items.len().min(start.saturating_add(most));
        (&self.items[start..end], (end < self.items.len()).then_some(Position { stage: 0, index: end as u64 }))
    }
}

impl DataType for Pile {
    fn identity(&self) -> &'static Identity {
        &IDENTITY
    }

    fn encoding(&self) -> &'static str {
        "raw"
    }

    fn weight(&self) -> usize {
        self.items.len()
    }

    fn bytes(&self) -> usize {
        self.items.capacity() * size_of::<Box<[u8]>>() + self.items.iter().map(|item| item.len()).sum::<usize>()
    }

    fn copy(&self) -> Box<dyn DataType> {
        Box::new(self.clone())
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.items.truncate(self.items.len().saturating_sub(budget.max(1)));
        self.items.is_empty()
    }

    fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        if from == Progress::START {
            mover.vec(&mut self.items);
        }
        mover.slice(self.items.get_mut(from.index as usize)?);
        Some(from.at(from.index + 1))
    }

    fn encode(&self, from: Position, want: usize, out: &mut ValueWriter<'_>) -> Option<Position> {
        if from == Position::START {
            out.module_signed(self.label);
            out.module_unsigned(self.items.len() as u64);
        }
        let (items, next) = self.slice(from, want);
        items.iter().for_each(|item| out.module_string(item));
        next
    }

    fn rewrite(&self, key: &[u8], from: Position, command: &mut ArgsBuf) -> Option<Position> {
        const LABEL: Position = Position { stage: 1, index: 0 };
        if from == LABEL {
            if self.label != 0 {
                [b"PILE.LABEL", key, self.label.to_string().as_bytes()].into_iter().for_each(|word| command.push(word));
            }
            return None;
        }
        let (items, next) = self.slice(from, ITEMS_PER_COMMAND);
        [b"PILE.PUSH", key].into_iter().chain(items.iter().map(|item| &**item)).for_each(|word| command.push(word));
        next.or(Some(LABEL))
    }

    fn digest(&self, digest: &mut dyn Digest) {
        digest.xor_mixed(&[b"label", &self.label.to_le_bytes()]);
        self.items.iter().for_each(|item| digest.mix(item));
    }
}

fn decode(reader: &mut Reader<'_>, decoding: &Decoding<'_>) -> Result<Box<dyn DataType>, CodecError> {
    let mut pile = Pile { label: if decoding.version >= 2 { reader.module_signed()? } else { 0 }, items: Vec::new() };
    for _ in 0..reader.module_unsigned()? {
        pile.items.push(reader.module_string()?.into_bytes().into());
    }
    if pile.items.is_empty() { Err(CodecError::Empty) } else { Ok(Box::new(pile)) }
}

const WRITING: Spec = Spec {
    group: Group::Extension(&IDENTITY),
    flags: Flags::WRITE,
    keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))],
    ..Spec::DEFAULT
};

static PUSH: ShardCommand = Command { spec: Spec { name: "pile.push", arity: -3, ..WRITING }, run: push };

fn push(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let pile = x.extension_or_create(&key, Pile::default)?;
    pile.items.extend(a.from(2).iter().map(Box::from));
    r.integer(pile.items.len() as i64);
    x.changed(&key);
    x.event(IDENTITY.event_class, "pile.push", &key);
    Ok(())
}

static POP: ShardCommand = Command { spec: Spec { name: "pile.pop", arity: 2, ..WRITING }, run: pop };

fn pop(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let pile = x.extension_mut::<Pile>(&key)?.ok_or(Error::NoSuchKey)?;
    r.bulk(&pile.items.pop().expect("a pile is never empty"));
    let is_empty = pile.items.is_empty();
    x.event(IDENTITY.event_class, "pile.pop", &key);
    if is_empty {
        x.delete_emptied(&key);
    }
    x.changed(&key);
    Ok(())
}

static LABEL: ShardCommand = Command { spec: Spec { name: "pile.label", arity: 3, ..WRITING }, run: label };

fn label(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (key, label) = (x.key(a.at(1)), parse_i64(a.at(2)).ok_or(Error::NotInteger)?);
    x.extension_mut::<Pile>(&key)?.ok_or(Error::NoSuchKey)?.label = label;
    x.changed(&key);
    x.event(IDENTITY.event_class, "pile.label", &key);
    r.ok();
    Ok(())
}

static SHOW: ShardCommand = Command {
    spec: Spec { name: "pile.show", arity: 2, flags: Flags::READONLY, keys: &[KeySpec::one(1, KeyAccess::RO)], ..WRITING },
    run: show,
};

fn show(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let pile = x.extension::<Pile>(&x.key(a.at(1)))?.ok_or(Error::NoSuchKey)?;
    r.array(1 + pile.items.len());
    r.integer(pile.label);
    pile.items.iter().for_each(|item| r.bulk(item));
    Ok(())
}
