//! HIMPORT SET: a whole hash from its values, and from field names that the client has prepared.
//!
//! The names belong to the connection, which a shard does not know. The node therefore *binds* the command when it accepts it: it
//! appends the [`Fieldset`] as one more argument, and runs the command's bound form.

use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, FieldsetUse, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::{Expiry, Key, NewValue, Value};
use crate::reply::Reply;
use crate::value::Object;
use crate::value::hash::{Hash, HashLimits};

/// The positions of HIMPORT SET's arguments.
pub const FIELDSET_AT: usize = 3;
const VALUES_AT: usize = 4;

/// Field names, each with the index of its value. They are in Redis's order: by length, then by bytes.
///
/// ```text
/// (u32 index   u32 length   name)…
/// ```
pub struct Fieldset(Box<[u8]>);

impl Fieldset {
    /// The length of [`Fieldset::as_bytes`] for these names.
    pub fn bytes_for(names: Args<'_>) -> usize {
        names.iter().map(|name| 2 * size_of::<u32>() + name.len()).sum()
    }

    /// `names` are in the order of the values.
    pub fn new(names: Args<'_>) -> Result<Fieldset, Error> {
        let mut sorted: Vec<(usize, &[u8])> = names.iter().enumerate().collect();
        sorted.sort_unstable_by_key(|(_, name)| (name.len(), *name));
        if sorted.windows(2).any(|pair| pair[0].1 == pair[1].1) {
            return Err(Error::Text("ERR duplicate field name in fieldset"));
        }
        let mut bytes = Vec::with_capacity(Fieldset::bytes_for(names));
        for (index, name) in sorted {
            bytes.extend_from_slice(&(index as u32).to_le_bytes());
            bytes.extend_from_slice(&(name.len() as u32).to_le_bytes());
            bytes.extend_from_slice(name);
        }
        Ok(Fieldset(bytes.into()))
    }

    /// The last argument of the bound command.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// The names in [`Fieldset::as_bytes`], each with the index of its value.
fn fields(mut bytes: &[u8]) -> impl Iterator<Item = (&[u8], usize)> + Clone {
    std::iter::from_fn(move || {
        let (index, rest) = bytes.split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk()?;
        let (name, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        bytes = rest;
        Some((name, u32::from_le_bytes(*index) as usize))
    })
}

const SETTING: Spec = Spec {
    name: "himport|set",
    group: Group::Hash,
    since: "8.10.0",
    summary: "Replaces a hash by values for the fields of a prepared fieldset.",
    complexity: "O(N) by the number of fields",
    arity: -5,
    flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::NOSCRIPT),
    acl: AclCategory::HASH,
    keys: &[KeySpec::one(2, KeyAccess::OW.with(KeyAccess::UPDATE))],
    args: &[
        Arg::new("key", ArgKind::Key(0)),
        Arg::new("fieldset-name", ArgKind::String),
        Arg::new("value", ArgKind::String).flags(ArgFlags::MULTIPLE),
    ],
    inspects_old_value: true,
    ..Spec::DEFAULT
};

pub(crate) static HIMPORT_SET: ShardCommand =
    Command { spec: Spec { fieldset: Some(FieldsetUse::Needs), ..SETTING }, run: set_unbound };

/// Runs if the connection has no fieldset of that name. As in Redis, a wrong type is reported first.
fn set_unbound(x: &mut Exec<'_>, a: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    has_hash(x, &x.key(a.at(2)))?;
    Err(Error::Text("ERR no such fieldset"))
}

/// HIMPORT SET with its fieldset. Clients cannot name it.
pub static HIMPORT_SET_BOUND: ShardCommand = Command { spec: Spec { fieldset: Some(FieldsetUse::Bound), ..SETTING }, run: set };

fn set(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(2));
    let replaces = has_hash(x, &key)?;
    let fieldset = a.at(a.len() - 1);
    let values = a.slice(VALUES_AT, a.len() - 1);
    let pairs: Vec<_> = fields(fieldset).map(|(name, index)| (name, values.at(index))).collect();
    if pairs.len() != values.len() {
        return Err(Error::Text("ERR value count does not match fieldset field count"));
    }
    x.allowance().admit_expansion(0, fieldset.len())?;
    let limits = HashLimits::new(x.settings(), x.shard.hasher.state());
    let hash = x.shard.schemas.make(pairs.iter().copied(), &limits).unwrap_or_else(|| {
        let mut hash = Hash::new();
        pairs.iter().for_each(|(name, value)| _ = hash.set(name, value, &limits));
        x.shard.schemas.fit(&mut hash);
        hash
    });
    x.overwrite(&key, NewValue::Object(Object::Hash(hash)), Expiry::Clear);
    x.changed(&key);
    x.hash_event("hset", &key, pairs.iter().map(|(name, _)| *name));
    if x.wants_effects() {
        if replaces {
            x.effect(&[b"DEL", key.bytes]);
        }
        let effect: Vec<&[u8]> = [b"HSET", key.bytes].into_iter().chain(pairs.into_iter().flat_map(<[_; 2]>::from)).collect();
        x.effect(&effect);
    }
    r.ok();
    Ok(())
}

/// Whether the key exists. An error if it is no hash.
fn has_hash(x: &mut Exec<'_>, key: &Key<'_>) -> Result<bool, Error> {
    match x.peek(key) {
        None => Ok(false),
        Some(Value::Hash(_)) => Ok(true),
        Some(_) => Err(Error::WrongType),
    }
}
