//! VADD, VREM and VSETATTR.

use super::syntax::{
    ELEMENT, FP32, INVALID_VECTOR, KEY, READING, VALUES, parse_ef, parse_vector, parse_within, project, wrong_arity, wrong_dim,
};
use super::value::{ELEMENTS_MAX, MS, VectorSet};
use crate::command::{Arg, ArgFlags, ArgKind, Args, Command, Flags, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::reply::Reply;
use crate::undo::{Image, Recorder, reported};
use crate::value::item::Item;
use kvvector::set::{Projection, Quantization, Shape, Vector};

const DEFAULT_M: usize = 16;
const DEFAULT_EF: usize = 200;
/// The matrix of REDUCE is filled at once, and read by each command. This is 256 MiB.
const MATRIX_CELLS_MAX: usize = 1 << 26;

const WRITING: Spec = Spec {
    flags: Flags::WRITE.with(Flags::MODULE),
    keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::UPDATE))],
    ..READING
};
const QUANTIZATIONS: &[Arg] = &[
    Arg::new("noquant", ArgKind::PureToken).token("NOQUANT"),
    Arg::new("q8", ArgKind::PureToken).token("Q8"),
    Arg::new("bin", ArgKind::PureToken).token("BIN"),
];

pub(crate) static VADD: ShardCommand = Command {
    spec: Spec {
        name: "vadd",
        summary: "Adds an element to a vector set, or replaces its vector.",
        arity: -5,
        flags: WRITING.flags.with(Flags::DENYOOM),
        args: &[
            KEY,
            Arg::option("dim", "REDUCE", ArgKind::Integer),
            Arg::new("vector", ArgKind::OneOf(&[FP32, VALUES])),
            ELEMENT,
            Arg::option("cas", "CAS", ArgKind::PureToken),
            Arg::new("quantization", ArgKind::OneOf(QUANTIZATIONS)).flags(ArgFlags::OPTIONAL),
            Arg::option("effort", "EF", ArgKind::Integer),
            Arg::option("attributes", "SETATTR", ArgKind::String),
            Arg::option("numlinks", "M", ArgKind::Integer),
        ],
        ..WRITING
    },
    run: vadd,
};

fn vadd(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if x.is_replayed() && a.is(2, "stored") {
        return add_stored(x, a, r);
    }
    let (addition, key) = (Addition::parse(a)?, x.key(a.at(1)));
    if let Some(dim) = addition.reduced_dim
        && !x.is_replayed()
        && !x.exists(&key)
    {
        let cells = dim * addition.components.len();
        if cells > MATRIX_CELLS_MAX {
            return Err(Error::Owned(format!("ERR the matrix of REDUCE would have more than {MATRIX_CELLS_MAX} cells")));
        }
        x.admit((cells * size_of::<f32>()) as u64)?;
    }
    let set = x.extension_or_create(&key, || addition.new_set())?;
    r.boolean(set.put(addition.name, &addition.vector_for(set)?, addition.attributes, addition.ef));
    if !addition.cas_positions.is_empty() && x.wants_effects() {
        // Redis 8.8.0 crashes when it replays CAS from an append-only file.
        let kept = (0..a.len()).filter(|at| addition.cas_positions.binary_search(at).is_err());
        x.effect(&kept.map(|at| a.at(at)).collect::<Vec<_>>());
    }
    x.changed(&key);
    Ok(())
}

/// `VADD key STORED bytes norm range element attributes`, with which a huge set is rewritten. Redis's forms would quantize again.
fn add_stored(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let float = |at| a.at(at).try_into().map(f32::from_le_bytes).map_err(|_| INVALID_VECTOR);
    let (key, vector) = (x.key(a.at(1)), Vector { bytes: a.at(3).to_vec(), norm: float(4)?, range: float(5)? });
    let set = x.extension_mut::<VectorSet>(&key)?.filter(|set| a.len() == 8 && set.vectors.shape().admits(&vector.bytes));
    r.boolean(set.ok_or(INVALID_VECTOR)?.put(a.at(6), &vector, Some(a.at(7)), DEFAULT_EF));
    x.changed(&key);
    Ok(())
}

/// The arguments of VADD.
struct Addition<'a> {
    name: &'a [u8],
    components: Vec<f32>,
    reduced_dim: Option<usize>,
    quantization: Quantization,
    m: usize,
    ef: usize,
    attributes: Option<&'a [u8]>,
    /// Where the option CAS stands among the arguments, in ascending order.
    cas_positions: Vec<usize>,
}

impl<'a> Addition<'a> {
    fn parse(a: Args<'a>) -> Result<Self, Error> {
        let reduces = a.is(2, "reduce");
        let (components, rest) = parse_vector(a.from(if reduces { 4 } else { 2 })).ok_or(INVALID_VECTOR)?;
        let reduced_dim = reduces.then(|| parse_within(a.at(3), 1..=components.len()).ok_or(INVALID_VECTOR)).transpose()?;
        let mut words = rest.iter();
        let name = words.next().ok_or_else(|| wrong_arity(a))?;
        let (mut quantization, mut m, mut ef, mut attributes) = (Quantization::Int8, DEFAULT_M, DEFAULT_EF, None);
        let mut cas_positions = Vec::new();
        while let Some(word) = words.next() {
            const INVALID: Error = Error::Text("ERR invalid option after element");
            let mut value = || words.next().ok_or(INVALID);
            match &*word.to_ascii_uppercase() {
                // In Redis this chooses a thread, and the result is the same.
                b"CAS" => cas_positions.push(a.len() - words.len() - 1),
                b"NOQUANT" => quantization = Quantization::Float,
                b"Q8" => quantization = Quantization::Int8,
                b"BIN" => quantization = Quantization::Binary,
                b"M" => m = parse_within(value()?, MS).ok_or(Error::Text("ERR invalid M"))?,
                b"EF" => ef = parse_ef(value()?)?,
                b"SETATTR" => attributes = Some(value()?),
                _ => return Err(INVALID),
            }
        }
        Ok(Addition { name, components, reduced_dim, quantization, m, ef, attributes, cas_positions })
    }

    fn new_set(&self) -> VectorSet {
        let shape = Shape { quantization: self.quantization, dim: self.reduced_dim.unwrap_or(self.components.len()) };
        let projection = self.reduced_dim.map(|dim| Projection::new(self.components.len(), dim));
        VectorSet::new(shape, self.m, projection)
    }

    /// The vector as the set keeps it. It never fails for the set that `new_set` returns.
    fn vector_for(&self, set: &VectorSet) -> Result<Vector, Error> {
        let (shape, given_dim) = (set.vectors.shape(), self.components.len());
        if self.quantization != shape.quantization {
            return Err(Error::Text("ERR asked quantization mismatch with existing vector set"));
        } else if self.m != set.vectors.m() {
            return Err(Error::Text("ERR asked M value mismatch with existing vector set"));
        } else if set.vectors.count() == ELEMENTS_MAX {
            return Err(Error::Text("ERR the vector set is full"));
        }
        Ok(shape.quantize(match (&set.projection, self.reduced_dim) {
            (Some(projection), Some(dim)) if dim == shape.dim => project(projection, &self.components)?,
            (None, None) if given_dim == shape.dim => self.components.clone(),
            (None, Some(_)) if given_dim == shape.dim => {
                return Err(Error::Text("ERR cannot add projection to existing set without projection"));
            }
            _ => return Err(wrong_dim(given_dim, shape.dim)),
        }))
    }
}

pub(crate) static VREM: ShardCommand = Command {
    spec: Spec { name: "vrem", summary: "Removes an element from a vector set.", arity: 3, args: &[KEY, ELEMENT], ..WRITING },
    run: vrem,
};

fn vrem(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    change_element(x, a, r, |set, node| drop(set.remove(node)))
}

pub(crate) static VSETATTR: ShardCommand = Command {
    spec: Spec {
        name: "vsetattr",
        summary: "Sets or removes the attributes of an element of a vector set.",
        arity: 4,
        flags: WRITING.flags.with(Flags::FAST),
        args: &[KEY, ELEMENT, Arg::new("json", ArgKind::String)],
        before_image: Some(image_of_attributes),
        ..WRITING
    },
    run: vsetattr,
};

fn image_of_attributes(before: &mut Recorder<'_>, a: Args<'_>) -> Option<Image> {
    let elements = &before.extension::<VectorSet>()?.elements;
    let Some(node) = elements.find(a.at(2)) else { return reported(before, a) };
    let old = before.copy(Item::Bytes(elements.attributes(node).unwrap_or_default()))?;
    Some(Image::of_extension(0, move |set: &mut VectorSet| drop(set.elements.replace_attributes(node, old[..].into()))))
}

fn vsetattr(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    change_element(x, a, r, |set, node| drop(set.elements.replace_attributes(node, a.at(3).into())))
}

/// Replies whether the element exists, and changes it if so.
fn change_element(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, change: impl FnOnce(&mut VectorSet, u32)) -> CommandResult {
    let key = x.key(a.at(1));
    let found = x.extension_mut::<VectorSet>(&key)?.and_then(|set| Some((set.elements.find(a.at(2))?, set)));
    r.boolean(found.is_some());
    if let Some((node, set)) = found {
        change(set, node);
        if set.vectors.count() == 0 {
            x.delete(&key);
        }
        x.changed(&key);
    }
    Ok(())
}
