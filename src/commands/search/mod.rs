//! The FT.* commands. Their handlers are kvsearch's; this module gives them their [`context`], runs their [`rounds`], and makes
//! their changes of the catalog.

mod config;
mod context;
mod deletion;
mod peer;
mod rounds;

use crate::core::command::{Action, Call, NodeCommand};
use crate::core::search;
use crate::observe::log;
use context::Invocation;
use kvsearch::command::{CatalogChange, Context, SearchAction};
use kvshard::codec::rdb::Dialect;
use kvshard::command::{ArgsBuf, Command};
use kvshard::{Error, Flags, Reply, Spec};
use std::ops::ControlFlow;
use std::sync::{Arc, LazyLock};

pub(crate) fn commands() -> impl Iterator<Item = &'static NodeCommand> {
    static COMMANDS: LazyLock<Vec<NodeCommand>> = LazyLock::new(|| {
        let of =
            |spec: Spec| -> NodeCommand { Command { spec: Spec { flags: spec.flags | Flags::SHOWS_KEYSPACE, ..spec }, run } };
        kvsearch::commands().map(|command| of(command.spec)).collect()
    });
    COMMANDS.iter().chain([&config::FT_CONFIG, &peer::READ, &peer::WRITE])
}

fn run(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let command = kvsearch::commands().find(|command| command.spec.name == c.command.spec.name).expect("it was registered");
    let args = c.args;
    let action = start(Invocation::of(c), c, r, |context, reply| kvsearch::cluster::execute(command, context, args, reply));
    if command.spec.flags.has(Flags::WRITE) {
        let mut repeats = c.core.view.node().search.repeats();
        match &action {
            Ok(Action::Gather(_)) => repeats.note_sent(args),
            Err(error) if !error.text().starts_with("NOPERM") && repeats.claim(args) => {
                r.ok();
                return Ok(Action::Done);
            }
            _ => {}
        }
    }
    action
}

fn start(
    mut invocation: Invocation,
    c: &mut Call<'_>,
    r: &mut Reply<'_>,
    handler: impl FnOnce(&mut Context<'_>, &mut Reply<'_>) -> Result<SearchAction, Error>,
) -> Result<Action, Error> {
    let start = r.out.len();
    match invocation.step(c.core, r, handler)? {
        SearchAction::Done => Ok(Action::Done),
        // Only a change that is valid stops the shards.
        SearchAction::Change(_) if !c.in_exec => {
            r.out.truncate(start);
            Ok(Action::HoldAll)
        }
        SearchAction::Change(change) => {
            let answer = r.out.split_off(start);
            apply_when_read(c, *change, answer, r)
        }
        SearchAction::Round(round) if c.in_exec => rounds::run_on_held_shards(c, invocation, (round, 0), r),
        action => Ok(rounds::gather_for(invocation, action, c.core).map_or(Action::Done, Action::Gather)),
    }
}

/// Makes a change and gives its `answer`, once the documents that it deletes are known. Nothing changes before that.
fn apply_when_read(c: &mut Call<'_>, change: CatalogChange, answer: Vec<u8>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let documents = match change.deletes.map(|index| deletion::documents(c, index)).transpose()? {
        Some(ControlFlow::Continue(fetches)) => {
            return Ok(Action::Fetch(fetches, Box::new(move |c, r| apply_when_read(c, change, answer, r))));
        }
        Some(ControlFlow::Break(documents)) => documents,
        None => Vec::new(),
    };
    apply(c, change, &documents);
    r.encoded(&answer);
    Ok(Action::Done)
}

fn apply(c: &mut Call<'_>, CatalogChange { catalog, mut effects, .. }: CatalogChange, documents: &[deletion::Keys]) {
    let (node, catalog) = (c.core.view.node().clone(), Arc::new(catalog));
    let earlier = node.search.catalog.get();
    if c.client().user.is_peer() {
        effects.iter().for_each(|effect| node.search.repeats().note_applied(effect.args(), [&earlier, &catalog]));
    }
    effects.extend(catalog.fallbacks(&earlier));
    search::adopt_on_all(&node, c.held_shards(), &catalog);
    // Redis Stack knows the effects only without their first underscore.
    let [has_old, has_new] = node.search.redis_replicas();
    let skipped = usize::from(has_old && !has_new && c.core.view.config().dialect() != Dialect::Redis88);
    if has_old && skipped == 0 {
        log::warning(
            "A change of an index is sent in the form of Redis 8. A replica that runs Redis Stack gets it only by a full synchronization.",
        );
    }
    for effect in &effects {
        let words: Vec<_> = [&effect.args().at(0)[skipped..]].into_iter().chain(effect.args().from(1).iter()).collect();
        c.record(ArgsBuf::from_slices(&words).args());
    }
    for (shard, keys) in c.held_shards().iter_mut().zip(documents) {
        keys.iter().for_each(|key| shard.drop_key(0, key));
    }
    c.core.view.count_dirty(documents.iter().map(|keys| keys.len() as u64).sum());
}
