//! Makes files and scratch nodes of the shards of one moment, as the options want them.

use crate::catalog::Plan;
use crate::omission::{Omission, Stretch};
use crate::private::Private;
use crate::replay::{self, Replayed};
use crate::scratch::{NodeConfig, Scratch};
use crate::selection::Selection;
use crate::store::Store;
use crate::vocabulary::Vocabulary;
use crate::{Trouble, files, report, shift};
use std::cell::Cell;
use std::path::Path;

pub(crate) struct Loader<'a> {
    pub store: &'a Store,
    pub vocabulary: &'a Vocabulary,
    pub config: &'a NodeConfig,
    /// Where the private directories are made.
    pub parent: &'a Path,
    /// The moment's time.
    pub second: i64,
    /// What is left out.
    pub stretches: &'a [Stretch],
    pub selection: Selection<'a>,
    /// By how many milliseconds the expiries are shifted.
    pub shift: i64,
    /// How many commands have been left out so far.
    pub omitted: Cell<u64>,
}

impl Loader<'_> {
    /// `None`: nothing of this shard is left out.
    pub(crate) async fn replay(&self, plan: &Plan<'_>) -> Result<Option<Replayed>, Trouble> {
        let Some(omission) = Omission::within(plan, self.stretches, self.selection) else { return Ok(None) };
        let replayed = replay::run(self, plan, omission).await?;
        report::say(&format!("Commands left out: {}.", replayed.omitted));
        self.omitted.update(|omitted| omitted + replayed.omitted);
        Ok(Some(replayed))
    }

    /// Call it after all shards. Fails if commands were to be left out, and none was.
    pub(crate) fn check_omitted(&self) -> Result<(), Trouble> {
        if !self.stretches.is_empty() && self.omitted.get() == 0 {
            return Err("No command that --without names has a key of --keys and --db.".to_owned());
        }
        Ok(())
    }

    pub(crate) async fn files(&self, plan: &Plan<'_>) -> Result<Private, Trouble> {
        match self.replay(plan).await? {
            Some(replayed) => Ok(replayed.wanted),
            None => files::write(self.store, plan, self.vocabulary, self.parent).await,
        }
    }

    /// `shares`: the data of how many nodes it may have to hold.
    pub(crate) async fn node(&self, plan: &Plan<'_>, shares: usize) -> Result<Scratch, Trouble> {
        self.start(self.files(plan).await?, shares).await
    }

    pub(crate) async fn start(&self, files: Private, shares: usize) -> Result<Scratch, Trouble> {
        report::say("Loading the data.");
        // Without a flush, a node has the keys from before it and those from after it.
        let shares = if self.stretches.is_empty() { shares } else { 2 * shares };
        let mut node = Scratch::start(files, self.config, shares).await?;
        if self.shift > 0 {
            shift::expiries(&mut node, self.selection, self.second, self.shift).await?;
        }
        Ok(node)
    }
}
