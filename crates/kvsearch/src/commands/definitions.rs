//! FT.CREATE, FT.ALTER, FT.DROPINDEX, FT.DROP and FT._LIST.

use super::change::{change, unchanged, variant};
use super::spec::{ADDS, COUNTED, INDEX, READS, REMOVES, string, switch};
use crate::arguments::Arguments;
use crate::cluster::Role;
use crate::command::{CatalogChange, Context, SearchAction, SearchCommand};
use crate::schema::{Definition, Field};
use kvshard::command::{AclCategory, Arg, ArgFlags, ArgKind, ArgsBuf, Command};
use kvshard::{Args, Error, Reply, Spec};

pub(crate) const COMMANDS: &[&SearchCommand] = &[
    &CREATE,
    &variant(&CREATE, "ft._createifnx", create_if_missing),
    &variant(&CREATE, "_ft._createifnx", create_if_missing),
    &ALTER,
    &variant(&ALTER, "ft._alterifnx", alter_if_missing),
    &variant(&ALTER, "_ft._alterifnx", alter_if_missing),
    &DROPINDEX,
    &variant(&DROPINDEX, "ft._dropindexifx", drop_index_if_present),
    &variant(&DROPINDEX, "_ft._dropindexifx", drop_index_if_present),
    &DROP,
    &variant(&DROP, "ft._dropifx", drop_if_present),
    &variant(&DROP, "_ft._dropifx", drop_if_present),
    &LIST,
];

const FIELDS: Arg = Arg::new(
    "field",
    ArgKind::Block(&[
        string("identifier"),
        Arg::option("name", "AS", ArgKind::String),
        string("type"),
        string("option").flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE)),
    ]),
)
.flags(ArgFlags::MULTIPLE);

static CREATE: SearchCommand = Command {
    spec: Spec {
        name: "ft.create",
        summary: "Creates an index of hashes or JSON documents.",
        complexity: "O(N) in the background, where N is the number of keys",
        arity: -5,
        args: &[
            INDEX,
            Arg::option("type", "ON", ArgKind::String),
            Arg::option("prefixes", "PREFIX", COUNTED),
            Arg::option("expression", "FILTER", ArgKind::String),
            Arg::option("language", "LANGUAGE", ArgKind::String),
            Arg::option("language-field", "LANGUAGE_FIELD", ArgKind::String),
            Arg::option("score", "SCORE", ArgKind::Double),
            Arg::option("score-field", "SCORE_FIELD", ArgKind::String),
            Arg::option("payload-field", "PAYLOAD_FIELD", ArgKind::String),
            switch("maxtextfields", "MAXTEXTFIELDS"),
            switch("nooffsets", "NOOFFSETS"),
            switch("nohl", "NOHL"),
            switch("nofields", "NOFIELDS"),
            switch("nofreqs", "NOFREQS"),
            Arg::option("stopwords", "STOPWORDS", COUNTED),
            switch("skipinitialscan", "SKIPINITIALSCAN"),
            FIELDS.token("SCHEMA"),
        ],
        ..ADDS
    },
    run: create,
};

fn create(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    if context.db != 0 {
        return Err(Error::Text("Cannot create index on db != 0"));
    }
    if context.catalog.named(args.at(1)).is_some() {
        return Err(Error::Text("Index already exists"));
    }
    // The index would get the queries that are meant for the alias.
    if let Some(hidden) = context.catalog.aliased(args.at(1)) {
        context.check_access(hidden)?;
    }
    let mut catalog = context.catalog.clone();
    catalog.add(Definition::parse(args.at(1), &mut Arguments::new(args.from(2)))?);
    reply.ok();
    Ok(change(catalog, "_FT._CREATEIFNX", args))
}

fn create_if_missing(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    if context.catalog.named(args.at(1)).is_some() { unchanged(reply) } else { create(context, args, reply) }
}

static ALTER: SearchCommand = Command {
    spec: Spec {
        name: "ft.alter",
        summary: "Adds fields to an index.",
        complexity: "O(N) in the background, where N is the number of keys",
        arity: -5,
        args: &[
            INDEX,
            switch("skipinitialscan", "SKIPINITIALSCAN"),
            Arg::new("schema", ArgKind::PureToken).token("SCHEMA"),
            FIELDS.token("ADD"),
        ],
        ..ADDS
    },
    run: alter,
};

fn alter(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let (mut definition, fields) = parse_alter(context, args)?;
    fields.into_iter().try_for_each(|field| definition.add_field(field))?;
    if definition.is_wide() && !definition.options.max_text_fields {
        return Err(Error::Text("Cannot add more fields. Declare index with wide fields to allow adding unlimited fields"));
    }
    let mut catalog = context.catalog.clone();
    catalog.revise(definition);
    reply.ok();
    Ok(change(catalog, "_FT._ALTERIFNX", args))
}

fn alter_if_missing(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let (definition, fields) = parse_alter(context, args)?;
    if definition.field(&fields[0].name).is_some() { unchanged(reply) } else { alter(context, args, reply) }
}

/// Returns a copy of the definition, and at least one new field.
fn parse_alter(context: &Context<'_>, args: Args<'_>) -> Result<(Definition, Vec<Field>), Error> {
    let mut definition = Definition::clone(context.index(args.at(1))?);
    let mut arguments = Arguments::new(args.from(2));
    definition.options.skip_initial_scan = arguments.accept("SKIPINITIALSCAN");
    if !arguments.accept("SCHEMA") {
        return Err(Error::Text("ALTER must be followed by SCHEMA"));
    }
    if !arguments.accept("ADD") {
        return Err(Error::Text("Unknown action passed to ALTER SCHEMA"));
    }
    let fields = definition.parse_fields(&mut arguments)?;
    if fields.is_empty() { Err(Error::Text("No fields provided")) } else { Ok((definition, fields)) }
}

static DROPINDEX: SearchCommand = Command {
    spec: Spec {
        name: "ft.dropindex",
        summary: "Removes an index, and with DD its documents.",
        complexity: "O(N) where N is the number of deleted documents",
        arity: -2,
        acl: AclCategory::SEARCH.with(AclCategory::DANGEROUS),
        args: &[INDEX, switch("dd", "DD")],
        ..REMOVES
    },
    run: drop_index,
};

static DROP: SearchCommand = Command {
    spec: Spec {
        name: "ft.drop",
        summary: "Removes an index, and without KEEPDOCS its documents.",
        args: &[INDEX, switch("keepdocs", "KEEPDOCS")],
        ..DROPINDEX.spec
    },
    run: drop,
};

#[derive(Clone, Copy)]
enum Documents {
    Keep,
    Delete,
}

fn drop_index(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    remove(context, args, Documents::Keep, reply)
}

fn drop(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    remove(context, args, Documents::Delete, reply)
}

fn drop_index_if_present(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    if context.catalog.find(args.at(1)).is_none() { unchanged(reply) } else { drop_index(context, args, reply) }
}

fn drop_if_present(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    if context.catalog.find(args.at(1)).is_none() { unchanged(reply) } else { drop(context, args, reply) }
}

fn remove(context: &Context<'_>, args: Args<'_>, default: Documents, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    // Redis 8 has another text, but redis-om for Node accepts only this one.
    let definition = context.find_index(args.at(1))?.ok_or(Error::Text("Unknown index name"))?;
    let documents = match (&args.at(2).to_ascii_uppercase()[..], default) {
        _ if args.len() > 3 => return Err(Error::Text("Unknown argument")),
        // Older clients send an empty argument in place of none.
        (b"", _) => default,
        (b"DD", Documents::Keep) => Documents::Delete,
        (b"KEEPDOCS", Documents::Delete) | (b"_FORCEKEEPDOCS", _) => Documents::Keep,
        _ => return Err(Error::Text("Unknown argument")),
    };
    let deletes = match documents {
        Documents::Keep => None,
        Documents::Delete => {
            if !matches!(context.role, Role::Coordinator { .. }) {
                context.check_whole(definition)?;
            }
            context.check_deletion(definition)?;
            Some(definition.id)
        }
    };
    let mut catalog = context.catalog.clone();
    catalog.remove(definition);
    reply.ok();
    // Each deleted document has an effect of its own.
    let effect = ArgsBuf::from_slices(&[b"_FT._DROPINDEXIFX", &definition.name, b"_FORCEKEEPDOCS"]);
    Ok(SearchAction::Change(Box::new(CatalogChange { catalog, effects: vec![effect], deletes })))
}

static LIST: SearchCommand = Command {
    spec: Spec {
        name: "ft._list",
        summary: "Lists the indexes.",
        complexity: "O(N) where N is the number of indexes",
        arity: -1,
        acl: AclCategory::SEARCH.with(AclCategory::ADMIN),
        ..READS
    },
    run: list,
};

fn list(context: &mut Context<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    reply.set(context.catalog.indexes().len());
    context.catalog.indexes().for_each(|definition| super::info::write_name(reply, &definition.name));
    Ok(SearchAction::Done)
}
