//! Copies keys from scratch nodes into a target, and decides what becomes of those that the target has already.

use crate::Trouble;
use crate::dump::Dump;
use crate::expiries::hash_of;
use crate::queues::{End, Missing};
use crate::report::Progress;
use crate::scratch::Scratch;
use crate::selection::Selection;
use crate::snapshot::Batch;
use crate::tally::{Deed, Tally, key_in};
use crate::target::{Target, Written, are_same};
use kvops::client::Value;
use std::collections::HashMap;

pub(crate) struct Copier<'a> {
    pub target: Target<'a>,
    pub tally: Tally,
    pub selection: Selection<'a>,
    /// Whether a key that is in another state is overwritten.
    pub replaces: bool,
    /// By how many milliseconds the expiries were shifted.
    pub shift: i64,
}

/// What a key is to have.
pub(crate) struct Change {
    key: Vec<u8>,
    wanted: Option<Dump>,
    /// In an undo: what it had at the archive's end. A key that still has that was not changed meanwhile.
    actual: Option<Dump>,
}

/// The two outcomes of a shard's stream, with and without a mistake.
pub(crate) struct Undo<'a> {
    pub wanted: &'a mut Scratch,
    pub actual: &'a mut Scratch,
    pub pushes: &'a HashMap<u64, End>,
    /// `None`: elements must not be returned to lists, as an earlier undo that has done so may not be in the archive yet.
    pub marker: Option<&'a [u8]>,
}

impl Change {
    pub(crate) fn to(key: Vec<u8>, wanted: Dump) -> Change {
        Change { key, wanted: Some(wanted), actual: None }
    }
}

impl Copier<'_> {
    /// Copies the selected keys that `sort` gives back. It gets each with its database.
    pub(crate) async fn copy(
        &mut self,
        from: &mut Scratch,
        mut sort: impl FnMut(u32, Vec<u8>, Dump) -> Option<Change>,
    ) -> Result<(), Trouble> {
        let mut snapshot = from.snapshot(self.selection).await?;
        let mut progress = Progress::of_keys("Copying", from.count(self.selection).await?);
        while let Some(Batch { database, keys, .. }) = snapshot.next_batch()? {
            progress.add(keys.len() as u64);
            let dumps = from.dumps(database, &keys).await?;
            let changes = keys.into_iter().zip(dumps).filter_map(|(key, dump)| sort(database, key, dump?));
            self.apply(database, changes.collect(), None).await?;
        }
        Ok(())
    }

    /// Changes the selected keys in which the two outcomes differ.
    pub(crate) async fn undo(&mut self, undo: &mut Undo<'_>) -> Result<(), Trouble> {
        let total = undo.wanted.count(self.selection).await? + undo.actual.count(self.selection).await?;
        let mut progress = Progress::of_keys("Comparing", total);
        let mut snapshot = undo.wanted.snapshot(self.selection).await?;
        while let Some(Batch { database, keys, .. }) = snapshot.next_batch()? {
            progress.add(keys.len() as u64);
            self.undo_keys(database, keys, undo).await?;
        }
        let mut snapshot = undo.actual.snapshot(self.selection).await?;
        while let Some(Batch { database, keys, .. }) = snapshot.next_batch()? {
            progress.add(keys.len() as u64);
            let counts = undo.wanted.ask_each(database, &keys, &["EXISTS"]).await?;
            let unwanted = keys.into_iter().zip(counts).filter(|(_, count)| *count == Value::Integer(0)).map(|(key, _)| key);
            self.undo_keys(database, unwanted.collect(), undo).await?;
        }
        Ok(())
    }

    async fn undo_keys(&mut self, database: u32, keys: Vec<Vec<u8>>, undo: &mut Undo<'_>) -> Result<(), Trouble> {
        let dumps = undo.wanted.dumps(database, &keys).await?.into_iter().zip(undo.actual.dumps(database, &keys).await?);
        let changes = keys.into_iter().zip(dumps).map(|(key, (wanted, actual))| Change { key, wanted, actual });
        let changes = changes.filter(|change| !are_same(change.wanted.as_ref(), change.actual.as_ref()));
        self.apply(database, changes.collect(), Some(undo)).await
    }

    pub(crate) async fn apply(
        &mut self,
        database: u32,
        changes: Vec<Change>,
        mut undo: Option<&mut Undo<'_>>,
    ) -> Result<(), Trouble> {
        let mut new = Vec::new();
        let mut open = Vec::new();
        for mut change in changes {
            change.actual.take_if(|dump| dump.has_expired());
            let has_expired = change.wanted.take_if(|dump| dump.has_expired()).is_some();
            match (&change.wanted, &change.actual) {
                (None, None) if has_expired => self.tally.expired(&key_in(database, &change.key)),
                (None, None) => {}
                (Some(_), None) if !self.tally.is_dry => new.push(change),
                _ => open.push(change),
            }
        }
        let keys: Vec<_> = new.iter().filter_map(|change| Some((&change.key[..], change.wanted.as_ref()?))).collect();
        let written = self.target.put(database, &keys, self.replaces && undo.is_none()).await?;
        for (change, written) in new.into_iter().zip(written) {
            match written {
                Written::Kept => open.push(change),
                written => self.count(written, Deed::Copy, &key_in(database, &change.key)),
            }
        }
        let keys: Vec<&[u8]> = open.iter().map(|change| &change.key[..]).collect();
        for (change, live) in open.iter().zip(self.target.look(database, &keys).await?) {
            match live {
                Ok(live) => self.settle(database, change, live.as_ref(), undo.as_deref_mut()).await?,
                Err(why) => self.tally.conflict(&key_in(database, &change.key), &format!("it cannot be compared: {why}")),
            }
        }
        Ok(())
    }

    /// For a key of which the target has `live`.
    async fn settle(
        &mut self,
        database: u32,
        change: &Change,
        live: Option<&Dump>,
        undo: Option<&mut Undo<'_>>,
    ) -> Result<(), Trouble> {
        let name = key_in(database, &change.key);
        let wanted = change.wanted.as_ref();
        let is_undo = undo.is_some();
        let deed = match (wanted, live) {
            (None, _) => Deed::Remove,
            (_, None) => Deed::Copy,
            _ => Deed::Replace,
        };
        if are_same(live, change.actual.as_ref()) || (self.replaces && !is_undo) {
            let written = match self.tally.is_dry {
                true => Written::Done,
                false => self.target.swap(database, &change.key, live, wanted).await?,
            };
            if !matches!(written, Written::Kept) {
                self.count(written, deed, &name);
                return Ok(());
            }
        }
        let Some(why) = self.difference(live, wanted) else {
            self.tally.found_equal();
            return Ok(());
        };
        if let Some(undo) = undo
            && self.merge(database, &change.key, undo).await?
        {
            return Ok(());
        }
        if !self.replaces {
            self.tally.conflict(&name, if is_undo { "it has changed since the archive's end" } else { why });
            return Ok(());
        }
        let written = match wanted {
            _ if self.tally.is_dry => Written::Done,
            Some(dump) => self.target.put(database, &[(&change.key, dump)], true).await?.remove(0),
            None => self.target.transact(database, &change.key, &[vec![b"UNLINK", &change.key]]).await?,
        };
        self.count(written, Deed::Overwrite, &name);
        Ok(())
    }

    /// Why the live key does not do for the wanted one. A later expiry loses nothing.
    fn difference(&self, live: Option<&Dump>, wanted: Option<&Dump>) -> Option<&'static str> {
        let end = |dump: &Dump| dump.expiry.unwrap_or(i64::MAX);
        match (live, wanted) {
            (None, None) => None,
            (Some(live), Some(wanted)) if live.has_content_of(wanted) => {
                (end(live).saturating_add(self.shift) < end(wanted)).then_some("it expires earlier now")
            }
            _ => Some("it has other content now"),
        }
    }

    /// Returns the elements that the mistake has taken from one end of a list. False: that is not what has happened.
    async fn merge(&mut self, database: u32, key: &[u8], undo: &mut Undo<'_>) -> Result<bool, Trouble> {
        let Some(marker) = undo.marker else { return Ok(false) };
        let mut lists = Vec::new();
        for node in [&mut *undo.wanted, &mut *undo.actual] {
            node.queue(&[b"LRANGE", key, b"0", b"-1"]);
            let Value::Array(elements) = node.any_reply().await? else { return Ok(false) };
            lists.push(elements);
        }
        let Some(missing) = Missing::between(&lists[0], &lists[1], undo.pushes.get(&hash_of(key)).copied()) else {
            return Ok(false);
        };
        let kind = self.target.send(database, &[vec![b"TYPE".to_vec(), key.to_vec()]]).await?.remove(0);
        if !matches!(kind.bytes(), b"list" | b"none") {
            return Ok(false);
        }
        let written = match self.tally.is_dry {
            true => Written::Done,
            false => self.target.transact(database, key, &missing.commands(key, marker)).await?,
        };
        self.count(written, Deed::Merge, &format!("{}: {} elements return", key_in(database, key), missing.elements.len()));
        Ok(true)
    }

    fn count(&mut self, written: Written, deed: Deed, name: &str) {
        match written {
            Written::Done => self.tally.did(deed, name),
            Written::Kept => self.tally.conflict(name, "it has changed meanwhile"),
            Written::Refused(why) => self.tally.refused(name, &why),
        }
    }
}
