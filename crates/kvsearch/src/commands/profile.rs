//! FT.PROFILE: runs FT.SEARCH or FT.AGGREGATE, and reports its time and what each shard did.

use super::spec::{INDEX, READS, string, switch};
use super::{aggregate, search};
use crate::arguments::Arguments;
use crate::cluster::Ask;
use crate::command::{Context, Handler, Round, SearchAction, SearchCommand, Slice, Task};
use kvshard::command::{Arg, ArgFlags, ArgKind, ArgsBuf};
use kvshard::{Args, Command, Error, Reply, Spec};

pub(crate) const COMMANDS: &[&SearchCommand] = &[&PROFILE];

const KINDS: &[Arg] =
    &[Arg::new("search", ArgKind::PureToken).token("SEARCH"), Arg::new("aggregate", ArgKind::PureToken).token("AGGREGATE")];

static PROFILE: SearchCommand = Command {
    spec: Spec {
        name: "ft.profile",
        summary: "Runs a search or an aggregation, and reports its work.",
        arity: -5,
        args: &[
            INDEX,
            Arg::new("kind", ArgKind::OneOf(KINDS)),
            switch("limited", "LIMITED"),
            string("query").token("QUERY").flags(ArgFlags::MULTIPLE),
        ],
        ..READS
    },
    run: profile,
};

fn profile(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let mut rest = Arguments::new(args.from(2));
    let handlers: [(&str, Handler); 2] = [("SEARCH", search::search), ("AGGREGATE", aggregate::aggregate)];
    let (_, handler) =
        handlers.into_iter().find(|(name, _)| rest.accept(name)).ok_or(Error::Text("No `SEARCH` or `AGGREGATE` provided"))?;
    // LIMITED leaves out the terms of patterns, which this profile never has.
    rest.accept("LIMITED");
    if !rest.accept("QUERY") || rest.is_empty() {
        return Err(Error::Text("The QUERY keyword is expected"));
    }
    let command = ArgsBuf::from_slices(&args.iter().take(2).chain(rest.rest().iter()).collect::<Vec<_>>());
    Profile(vec![Work::default(); context.shards])
        .follow(context, reply, |context, reply| handler(context, command.args(), reply))
}

/// The work of each shard so far.
struct Profile(Vec<Work>);

#[derive(Clone, Copy, Default)]
struct Work {
    rounds: i64,
    slices: i64,
    estimated_nanos: usize,
}

struct Measured(Box<dyn Task>, Work);

impl Task for Measured {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        let (Measured(task, work), budget) = (self, slice.budget);
        let is_done = task.run(slice)?;
        work.rounds += i64::from(is_done);
        work.slices += 1;
        work.estimated_nanos += budget.0.saturating_sub(slice.budget.0);
        Ok(is_done)
    }

    fn stop(&mut self) -> bool {
        self.0.stop()
    }
}

impl Profile {
    /// Runs the command's handler or its next continuation.
    fn follow(
        self,
        context: &mut Context<'_>,
        reply: &mut Reply<'_>,
        next: impl FnOnce(&mut Context<'_>, &mut Reply<'_>) -> Result<SearchAction, Error>,
    ) -> Result<SearchAction, Error> {
        let mut results = Vec::new();
        let mut inner = Reply::new(&mut results, reply.resp3);
        inner.version = reply.version;
        Ok(match next(context, &mut inner)? {
            SearchAction::Round(round) => self.measure(round),
            SearchAction::Ask(ask) => self.await_answers(*ask),
            done => {
                self.write(&results, context.elapsed_ms, reply);
                done
            }
        })
    }

    /// Work that goes through other nodes counts only towards the total time.
    fn await_answers(self, Ask { request, then }: Ask) -> SearchAction {
        let then = move |answers, context: &mut Context<'_>, reply: &mut Reply<'_>| {
            self.follow(context, reply, |context, reply| then(answers, context, reply))
        };
        SearchAction::Ask(Box::new(Ask { request, then: Box::new(then) }))
    }

    fn measure(mut self, Round { tasks, then }: Round) -> SearchAction {
        SearchAction::scatter(
            tasks.into_iter().zip(self.0.clone()).map(|(task, work)| Measured(task, work)),
            move |tasks, context, reply| {
                self.0.iter_mut().zip(&tasks).for_each(|(work, task)| *work = task.1);
                self.follow(context, reply, |context, reply| then(tasks.into_iter().map(|task| task.0).collect(), context, reply))
            },
        )
    }

    fn write(&self, results: &[u8], elapsed_ms: f64, reply: &mut Reply<'_>) {
        if reply.resp3 {
            reply.map(2);
            reply.simple("Results");
            reply.encoded(results);
            reply.simple("Profile");
        } else {
            reply.array(2);
            reply.encoded(results);
        }
        reply.map(2);
        // To a client the node is one shard of a cluster, and redis-py expects no more.
        reply.simple("Shards");
        reply.array(1);
        reply.map(2);
        reply.simple("Total profile time");
        reply.double(elapsed_ms);
        reply.simple("Cores");
        reply.array(self.0.len());
        for work in &self.0 {
            reply.map(3);
            reply.integer_entry("Rounds", work.rounds);
            reply.integer_entry("Slices", work.slices);
            reply.simple("Estimated CPU time");
            reply.double(work.estimated_nanos as f64 / 1e6);
        }
        reply.simple("Coordinator");
        reply.map(0);
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Node;

    #[test]
    fn a_profile_has_the_reply_and_the_rounds() {
        let mut node = Node::new(2);
        node.check(&[("FT.CREATE i SCHEMA t TEXT", "OK"), ("HSET k t word", "1")]);
        let reply = node.run("FT.PROFILE i SEARCH QUERY word");
        assert!(reply.starts_with("[[1 k [t word]] [Shards [[Total") && reply.contains("Cores [[Rounds 2 Slices 2 "), "{reply}");
        node.resp3 = true;
        assert_eq!(
            *node.ask("FT.PROFILE i AGGREGATE LIMITED QUERY * LOAD 1 t").get("Results"),
            node.ask("FT.AGGREGATE i * LOAD 1 t")
        );
        node.check(&[("FT.PROFILE i SEARCH LIMITED QUERY", "-The QUERY keyword is expected")]);
    }
}
