//! FT.GET and FT.MGET, which old clients use to read indexed documents by their keys.

use super::spec::{INDEX, READS, string};
use crate::cluster::{Job, Transfer};
use crate::command::{Context, SearchAction, SearchCommand, Slice, Task};
use crate::indexes::Reader;
use crate::wire::{Decoder, Encoder};
use kvshard::command::{ArgFlags, ArgsBuf, Command};
use kvshard::{Args, Error, Reply, Spec};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) const COMMANDS: &[&SearchCommand] = &[&GET, &MGET];

const LOOKUP_NANOS: usize = 100;

static GET: SearchCommand = Command {
    spec: Spec { name: "ft.get", summary: "Reads an indexed document.", arity: 3, args: &[INDEX, string("id")], ..READS },
    run: |context, args, reply| read(context, args, reply, |_, _| {}),
};

static MGET: SearchCommand = Command {
    spec: Spec {
        name: "ft.mget",
        summary: "Reads indexed documents.",
        arity: -3,
        args: &[INDEX, string("id").flags(ArgFlags::MULTIPLE)],
        ..READS
    },
    run: |context, args, reply| read(context, args, reply, |reply, len| reply.array(len)),
};

struct Read {
    reader: Reader,
    keys: Arc<ArgsBuf>,
    /// How many of the keys have been looked up.
    done: usize,
    /// The names and values of the shard's documents, by key.
    found: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
}

fn read(
    context: &Context<'_>,
    args: Args<'_>,
    reply: &Reply<'_>,
    header: fn(&mut Reply<'_>, usize),
) -> Result<SearchAction, Error> {
    let keys = Arc::new(args.from(2).to_buf());
    let wanted = keys.clone();
    let task = move |reader| Read { reader, keys: wanted.clone(), done: 0, found: BTreeMap::new() };
    Job::new(context, "ft.mget", args, reply)?.gather(context, Vec::new(), task, move |tasks, _, reply| {
        header(reply, keys.args().len());
        for key in keys.args().iter() {
            if let Some(words) = tasks.iter().find_map(|task| task.found.get(key)) {
                reply.array(words.len());
                words.iter().for_each(|word| reply.bulk(word));
            } else {
                reply.null();
            }
        }
        Ok(SearchAction::Done)
    })
}

impl Task for Read {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        let Some((view, budget)) = self.reader.open(slice)? else {
            return Ok(false);
        };
        while !budget.is_spent() {
            let Some(key) = self.keys.args().get(self.done) else { return Ok(true) };
            if !view.shard.is_at_hand(0, key, view.now) {
                budget.await_reads(view.shard, 0, view.now, self.keys.args().iter().skip(self.done + 1));
                break;
            }
            self.done += 1;
            budget.spend(LOOKUP_NANOS);
            budget.spend_on_reads(view.shard);
            if let Some(document) = view.index.documents.find(key).filter(|&id| !view.hides(id)).and_then(|_| view.document(key))
            {
                let mut words = Vec::new();
                document.load_all(1, &mut |name, value| words.extend([name.to_vec(), value.to_vec()]));
                budget.spend(words.iter().map(|word| LOOKUP_NANOS + word.len()).sum());
                self.found.insert(key.to_vec(), words);
            }
        }
        Ok(false)
    }
}

impl Transfer for Read {
    fn items(&self) -> usize {
        self.found.len()
    }

    fn encode_item(&mut self, out: &mut Encoder) {
        let Some((key, words)) = self.found.pop_first() else { return };
        out.bytes(&key).list(&words, |out, word| out.bytes(word));
    }

    fn decode_item(&mut self, input: &mut Decoder<'_>) -> Result<(), Error> {
        self.found.insert(input.bytes()?.to_vec(), input.list(|input| input.bytes().map(Vec::from))?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{Node, Resp};

    #[test]
    fn only_indexed_documents_are_read() {
        let mut node = Node::new(3);
        for line in ["HSET d1 t a", "HSET d2 t b u c", "HSET other t d", "FT.CREATE i PREFIX 1 d SCHEMA t TEXT"] {
            node.run(line);
        }
        node.check(&[("FT.GET i d1", "[t a]"), ("FT.MGET i d2 d1 d1", "[[t b u c] [t a] [t a]]")]);
        assert!(matches!(node.ask("FT.MGET i other d3").items(), [Resp::Null, Resp::Null]));
    }
}
