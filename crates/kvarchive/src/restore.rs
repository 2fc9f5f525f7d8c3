//! The actions of `--restore`: finds the objects of a moment, and makes a directory, live keys or a proof of them.

use crate::catalog::Catalog;
use crate::copy::Copier;
use crate::discovery::Discovery;
use crate::live::{self, Present};
use crate::loader::Loader;
use crate::moment::{self, Moment, State};
use crate::omission::{self, Stretch};
use crate::report::{self, time};
use crate::scratch::NodeConfig;
use crate::selection::Selection;
use crate::source::Source;
use crate::store::{Store, Use};
use crate::survey::Survey;
use crate::tally::Tally;
use crate::target::Target;
use crate::vocabulary::Vocabulary;
use crate::{MakeTls, Options, Outcome, Trouble, check, deletions, history, node_directory};
use indicatif::HumanBytes;
use std::cell::Cell;
use std::collections::HashSet;
use std::path::Path;
use std::rc::Rc;

struct Archive<'a> {
    store: Store,
    catalog: Catalog,
    options: &'a Options,
    config: NodeConfig,
    vocabulary: Vocabulary,
    /// What `--without` leaves out.
    stretches: Vec<Stretch>,
}

pub(crate) async fn run(url: &str, options: &Options, tls: MakeTls) -> Result<Outcome, Trouble> {
    options.check_restore()?;
    let config = options.node_config.as_deref().map_or(Ok(NodeConfig::default()), NodeConfig::read)?;
    let store = Store::open(url, Use::Read, options.instance_credentials).await?;
    let stretches = options.without.iter().flat_map(|mistake| mistake.0.clone()).collect();
    let vocabulary = Vocabulary::new(&config.renamed);
    let mut archive = Archive { catalog: store.list_settled().await?, store, options, config, vocabulary, stretches };
    let Some(last) =
        archive.catalog.shards().iter().filter_map(|shard| archive.catalog.newest(shard)).map(|(last, _)| last).max()
    else {
        return Err(format!("{url} has no archive, or none with a restore point yet."));
    };
    let since = options.last.map_or(0, |duration| last - duration.as_secs() as i64);
    let survey = Survey { store: &archive.store, catalog: &archive.catalog, vocabulary: &archive.vocabulary, since };
    if let Some(keys_min) = options.deletions {
        deletions::show(&survey, keys_min, options.db).await
    } else if let Some(pattern) = &options.history {
        history::show(&survey, Selection { pattern, database: options.db }).await
    } else if let Some(address) = &options.into {
        archive.copy_into(Source::new(std::slice::from_ref(address), options, tls)?).await
    } else if let Some(directory) = &options.directory {
        archive.drop_later_bases();
        let state = archive.state().await?;
        node_directory::write(&archive.loader(&state, directory), &state, options.shard).await
    } else if options.check {
        archive.check().await
    } else {
        archive.list();
        Ok(Outcome::Whole)
    }
}

impl Archive<'_> {
    fn list(&self) {
        for shard in self.catalog.shards() {
            let bytes = self.catalog.objects().filter(|object| object.name.shard == shard).map(|object| object.bytes).sum();
            report::print(&format!("Shard {shard}, {}:", HumanBytes(bytes)));
            let windows = self.catalog.windows(shard);
            if windows.is_empty() {
                report::print("  nothing can be restored");
            }
            for window in windows {
                report::print(&format!("  {} to {}", time(*window.start()), time(*window.end())));
            }
        }
    }

    /// So that a replay begins before what it leaves out.
    fn drop_later_bases(&mut self) {
        if !self.stretches.is_empty() {
            self.catalog = omission::before(&self.catalog, &self.stretches);
        }
    }

    /// The data of `--to`. It has all that `--without` names.
    async fn state(&self) -> Result<State<'_>, Trouble> {
        let mut to = self.options.to.clone().unwrap_or(Moment::Latest);
        if let Moment::At { positions, .. } = &mut to {
            // A history's second position is where a burst ends.
            let mut histories = HashSet::new();
            positions.retain(|position| histories.insert(position.history.clone()));
        }
        // An undo compares each shard with the server, so it needs their last writes, and no moment that they share.
        let state = match to {
            Moment::Latest if self.options.into.is_some() && !self.stretches.is_empty() => {
                moment::ends(&self.store, &self.catalog).await?
            }
            _ => moment::state(&self.store, &self.catalog, &to).await?,
        };
        match self.stretches.iter().find(|stretch| !state.shards.iter().any(|(plan, _)| stretch.is_in(plan))) {
            Some(Stretch { first, .. }) => Err(format!(
                "The command at {first} cannot be left out of {}: it is later, or before a gap, or a failover has lost it.",
                state.when
            )),
            None => Ok(state),
        }
    }

    fn selection(&self) -> Selection<'_> {
        Selection { pattern: self.options.keys.as_deref().unwrap_or("*"), database: self.options.db }
    }

    fn loader<'a>(&'a self, state: &State<'_>, parent: &'a Path) -> Loader<'a> {
        Loader {
            store: &self.store,
            vocabulary: &self.vocabulary,
            config: &self.config,
            parent,
            second: state.second,
            stretches: &self.stretches,
            omitted: Cell::new(0),
            selection: self.selection(),
            shift: if self.options.shift_expiries { (report::now() - state.second).max(0) * 1000 } else { 0 },
        }
    }

    async fn copy_into(&mut self, source: Source) -> Result<Outcome, Trouble> {
        let source = Rc::new(source);
        // First, so that a wrong address costs no download.
        let mut target = Target::live(&source, Discovery::new(source.clone(), self.options.primary_name.clone())).await?;
        let present = if self.stretches.is_empty() { None } else { Some(Present::of(&mut target).await?) };
        if let (Some(present), None | Some(Moment::Latest)) = (&present, &self.options.to) {
            present.await_in(&self.store, &mut self.catalog).await?;
        }
        self.drop_later_bases();
        let state = self.state().await?;
        let parent = std::env::temp_dir();
        let loader = self.loader(&state, &parent);
        let tally = Tally::new(self.options.dry_run);
        let mut copier =
            Copier { target, tally, selection: self.selection(), replaces: self.options.replace, shift: loader.shift };
        let (ending, how) = match &present {
            Some(present) => (live::undo(&loader, &state, present, &mut copier).await, "would be without the mistake"),
            None => (live::copy(&loader, &state, &mut copier).await, "were"),
        };
        copier.tally.print(&format!("as they {how} at {}", state.when));
        ending.map(|()| copier.tally.outcome())
    }

    async fn check(&self) -> Result<Outcome, Trouble> {
        let verdict = check::objects(&self.store, &self.catalog).await;
        self.list();
        match (self.load().await, verdict) {
            (Err(unloaded), Err(verdict)) => Err(format!("{unloaded}\n{verdict}")),
            (loaded, verdict) => loaded.and(verdict).map(|()| Outcome::Whole),
        }
    }

    async fn load(&self) -> Result<(), Trouble> {
        let state = self.state().await?;
        let parent = std::env::temp_dir();
        let mut keys = 0;
        for (plan, _) in &state.shards {
            keys += self.loader(&state, &parent).node(plan, 1).await?.count(Selection::ALL).await?;
        }
        report::print(&format!("A node has loaded {keys} keys of {}.", state.when));
        Ok(())
    }
}
