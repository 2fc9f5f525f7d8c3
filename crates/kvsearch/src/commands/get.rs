//! FT.GET and FT.MGET, which old clients use to read indexed documents by their keys.

use super::spec::{INDEX, READS, string};
use crate::command::{Context, SearchAction, SearchCommand, Slice, Task};
use crate::document::Document;
use crate::schema::Definition;
use kvshard::command::{ArgFlags, ArgsBuf, Command};
use kvshard::{Args, Error, Reply, Spec};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) const COMMANDS: &[&SearchCommand] = &[&GET, &MGET];

const LOOKUP_NANOS: usize = 100;

static GET: SearchCommand = Command {
    spec: Spec { name: "ft.get", summary: "Reads an indexed document.", arity: 3, args: &[INDEX, string("id")], ..READS },
    run: |context, args, _| read(context, args, |_, _| {}),
};

static MGET: SearchCommand = Command {
    spec: Spec {
        name: "ft.mget",
        summary: "Reads indexed documents.",
        arity: -3,
        args: &[INDEX, string("id").flags(ArgFlags::MULTIPLE)],
        ..READS
    },
    run: |context, args, _| read(context, args, |reply, len| reply.array(len)),
};

#[derive(Clone)]
struct Read {
    definition: Arc<Definition>,
    keys: Arc<ArgsBuf>,
    /// How many of the keys have been looked up.
    done: usize,
    /// The names and values of the shard's documents, by key.
    found: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
}

fn read(context: &Context<'_>, args: Args<'_>, header: fn(&mut Reply<'_>, usize)) -> Result<SearchAction, Error> {
    let (definition, keys) = (Arc::clone(context.whole_index(args.at(1))?), Arc::new(args.from(2).to_buf()));
    let task = Read { definition, keys: Arc::clone(&keys), done: 0, found: BTreeMap::new() };
    Ok(SearchAction::scatter(vec![task; context.shards], move |tasks, _, reply| {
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
    }))
}

impl Task for Read {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        let Some(index) = slice.indexes.ready(&self.definition, slice.shard, slice.now, &mut slice.budget)? else {
            return Ok(false);
        };
        while !slice.budget.is_spent() {
            let Some(key) = self.keys.args().get(self.done) else { return Ok(true) };
            self.done += 1;
            slice.budget.spend(LOOKUP_NANOS);
            if let Some(document) =
                index.documents.find(key).and_then(|_| Document::find(&self.definition, slice.shard, key, slice.now))
            {
                let mut words = Vec::new();
                document.load_all(1, &mut |name, value| words.extend([name.to_vec(), value.to_vec()]));
                slice.budget.spend(words.iter().map(|word| LOOKUP_NANOS + word.len()).sum());
                self.found.insert(key.to_vec(), words);
            }
        }
        Ok(false)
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
