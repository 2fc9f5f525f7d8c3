//! In a cluster, each index, alias and dictionary has a version, which outlives it. Of two catalogs' entries the later one wins.
//!
//! A version is the time of the change in milliseconds, above 16 bits of a hash that break ties, and always above the one before.
//! An entry that was made outside a cluster or by an older release has the version 0.
//!
//! In the log and in the replication stream, versions are words of the dictionary [`DICTIONARY`], which Redis accepts too.

use super::rewrite;
use crate::catalog::Catalog;
use crate::schema::Definition;
use crate::wire::encode;
use kvshard::command::ArgsBuf;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const DICTIONARY: &[u8] = b"__kvcore_versions";
/// The versions of so many removed entries are kept, the latest.
pub(crate) const TOMBSTONES_MAX: usize = 4096;

/// Aliases come after the indexes that they need.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum EntryKind {
    Index,
    Alias,
    Dictionary,
}

/// With its name.
pub(crate) type Entry = (EntryKind, Box<[u8]>);

impl Catalog {
    /// Equal for catalogs that have nothing to learn from each other; 0 for an empty one.
    pub fn digest(&self) -> u64 {
        self.entries()
            .map(|((kind, name), version)| xxhash_rust::xxh3::xxh3_64_with_seed(&name, version.rotate_left(2) ^ kind as u64))
            .fold(0, u64::wrapping_add)
    }

    /// `None`: the catalog knows nothing of the entry.
    pub(crate) fn version(&self, entry: &Entry) -> Option<u64> {
        self.versions.get(entry).copied().or_else(|| self.has(entry).then_some(0))
    }

    /// Gives new versions to the entries that `effect` has changed since `before`, and returns the effects of that.
    pub(crate) fn raise_versions(&mut self, before: &Catalog, effect: &ArgsBuf, now: i64) -> Vec<ArgsBuf> {
        let hash = xxh3_64(&encode(|out| out.command(effect))) as u16;
        let next = |entry: Entry| {
            word(&entry, before.version(&entry).map_or(0, |old| (old >> 16) + 1).max(now as u64) << 16 | u64::from(hash))
        };
        let words: Vec<_> = self.changes_since(before, effect.args().at(1)).into_iter().map(next).collect();
        self.set_versions(words.iter().map(Vec::as_slice));
        rewrite::edit_dictionary(b"_FT.DICTADD", DICTIONARY, &words)
    }

    /// Ignores words that are malformed or outdated.
    pub(crate) fn set_versions<'w>(&mut self, words: impl Iterator<Item = &'w [u8]>) {
        for (entry, version) in words.filter_map(parse_word) {
            if self.versions.get(&entry) < Some(&version) {
                self.versions.insert_mut(entry, version);
            }
        }
        if self.versions.size() > TOMBSTONES_MAX {
            let all = self.versions.clone();
            let mut gone: Vec<_> =
                all.iter().filter(|(entry, _)| !self.has(entry)).map(|(entry, version)| (version, entry)).collect();
            gone.sort_unstable();
            gone.iter().rev().skip(TOMBSTONES_MAX).for_each(|(_, entry)| _ = self.versions.remove_mut(entry));
        }
    }

    pub(super) fn version_words(&self) -> Vec<Vec<u8>> {
        self.versions.iter().map(|(entry, version)| word(entry, *version)).collect()
    }

    /// The commands that take over the entries of which `other` has later versions.
    pub(crate) fn commands_to_merge(&self, other: &Catalog) -> Vec<ArgsBuf> {
        let later: BTreeMap<_, _> = other.entries().filter(|(entry, version)| self.version(entry) < Some(*version)).collect();
        let mut commands = Vec::new();
        for (kind, name) in later.keys() {
            commands.extend(match kind {
                EntryKind::Index => self.commands_to_redefine(name, other.named(name).map(Arc::as_ref)),
                EntryKind::Alias => {
                    let added = other.aliased(name).map(|index| rewrite::add_alias(name, &index.name));
                    [ArgsBuf::from_slices(&[b"_FT._ALIASDELIFX", name])].into_iter().chain(added).collect()
                }
                EntryKind::Dictionary => {
                    let [old, new] = [self, other].map(|catalog| catalog.dictionary(name).cloned().unwrap_or_default());
                    let edits = [(b"_FT.DICTADD", &new, &old), (b"_FT.DICTDEL", &old, &new)];
                    edits
                        .map(|(edit, words, except)| {
                            rewrite::edit_dictionary(
                                edit,
                                name,
                                &Vec::from_iter(words.iter().filter(|word| !except.contains(*word))),
                            )
                        })
                        .concat()
                }
            });
        }
        let words: Vec<_> = later.iter().map(|(entry, version)| word(entry, *version)).collect();
        [commands, rewrite::edit_dictionary(b"_FT.DICTADD", DICTIONARY, &words)].concat()
    }

    /// An index that has only grown keeps its documents.
    fn commands_to_redefine(&self, name: &[u8], new: Option<&Definition>) -> Vec<ArgsBuf> {
        let old = self.named(name);
        if let Some((old, new)) = old.zip(new).filter(|(old, new)| rewrite::extends(new, old)) {
            return rewrite::define(new, Some(old));
        }
        let drop = old.map(|_| ArgsBuf::from_slices(&[b"_FT._DROPINDEXIFX", name, b"_FORCEKEEPDOCS"]));
        let aliases = old.into_iter().flat_map(|old| self.aliases_of(old.id)).map(|alias| rewrite::add_alias(alias, name));
        drop.into_iter().chain(new.into_iter().flat_map(|new| rewrite::define(new, None))).chain(aliases).collect()
    }

    /// What one command on `name` has changed.
    fn changes_since(&self, before: &Catalog, name: &[u8]) -> BTreeSet<Entry> {
        let index = before.find(name).map_or(name, |index| &index.name);
        let aliases = before.find(name).into_iter().flat_map(|index| before.aliases_of(index.id)).chain([name]);
        let candidates =
            aliases.map(|alias| (EntryKind::Alias, alias)).chain([(EntryKind::Index, index), (EntryKind::Dictionary, name)]);
        let state = |catalog: &Catalog, (kind, name): (EntryKind, &[u8])| match kind {
            EntryKind::Index => catalog.named(name).map(|index| index.revision),
            EntryKind::Alias => catalog.aliased(name).map(|index| index.id.0),
            EntryKind::Dictionary => catalog.dictionary(name).map(|words| words.size() as u64),
        };
        candidates.filter(|&entry| state(self, entry) != state(before, entry)).map(|(kind, name)| (kind, name.into())).collect()
    }

    fn has(&self, (kind, name): &Entry) -> bool {
        match kind {
            EntryKind::Index => self.names.contains_key(name),
            EntryKind::Alias => self.aliases.contains_key(name),
            EntryKind::Dictionary => self.dictionaries.contains_key(name),
        }
    }

    /// Also the removed ones.
    fn entries(&self) -> impl Iterator<Item = (Entry, u64)> {
        let indexes = self.names.keys().map(|name| (EntryKind::Index, name.clone()));
        let aliases = self.aliases.keys().map(|name| (EntryKind::Alias, name.clone()));
        let dictionaries = self.dictionaries.keys().map(|name| (EntryKind::Dictionary, name.clone()));
        let old = indexes.chain(aliases).chain(dictionaries).filter(|entry| !self.versions.contains_key(entry));
        old.map(|entry| (entry, 0)).chain(self.versions.iter().map(|(entry, version)| (entry.clone(), *version)))
    }
}

/// A digit for the kind, 16 hexadecimal ones for the version, and the name.
fn word((kind, name): &Entry, version: u64) -> Vec<u8> {
    [format!("{}{version:016x}", *kind as u8).as_bytes(), name].concat()
}

fn parse_word(word: &[u8]) -> Option<(Entry, u64)> {
    let ([kind, version @ ..], name) = word.split_first_chunk::<17>()?;
    let kind = *[EntryKind::Index, EntryKind::Alias, EntryKind::Dictionary].get(usize::from(kind.checked_sub(b'0')?))?;
    Some(((kind, name.into()), u64::from_str_radix(str::from_utf8(version).ok()?, 16).ok()?))
}
