//! The `search-*` directives, and FT.CONFIG, which has their names from before Redis 8.

use crate::commands::config::set_pairs;
use crate::core::audit::scope::ROUTINE_IF_READING;
use crate::core::command::{Action, Call, NodeCommand};
use kvconfig::Config;
use kvsearch::Settings;
use kvshard::command::{AclCategory, Command};
use kvshard::{Error, Flags, Group, Reply, Route, Spec, glob};

const OPTIONS: &[(&str, &str)] = &[
    ("MINPREFIX", "search-min-prefix"),
    ("MAXSEARCHRESULTS", "search-max-search-results"),
    ("MAXAGGREGATERESULTS", "search-max-aggregate-results"),
    ("MAXEXPANSIONS", "search-max-prefix-expansions"),
    ("MAXPREFIXEXPANSIONS", "search-max-prefix-expansions"),
    ("TIMEOUT", "search-timeout"),
    ("ON_TIMEOUT", "search-on-timeout"),
    ("_MAX_FOREGROUND_TIMEOUT_LIMIT", "search-_max-foreground-timeout-limit"),
    ("CURSOR_MAX_IDLE", "search-cursor-max-idle"),
    ("INDEX_CURSOR_LIMIT", "search-index-cursor-limit"),
    ("DEFAULT_DIALECT", "search-default-dialect"),
];

pub(crate) fn settings(config: &Config) -> Settings {
    let limit = |results: i64| usize::try_from(results).unwrap_or(1 << 31);
    Settings {
        timeout_ms: config.search_timeout,
        default_dialect: config.search_default_dialect as u8,
        max_search_results: limit(config.search_max_search_results),
        max_aggregate_results: limit(config.search_max_aggregate_results),
        max_prefix_expansions: config.search_max_prefix_expansions,
        min_prefix: config.search_min_prefix,
        cursor_max_idle_ms: config.search_cursor_max_idle,
        index_cursor_limit: config.search_index_cursor_limit,
        version: config.redis_version,
    }
}

pub(crate) static FT_CONFIG: NodeCommand = Command {
    spec: Spec {
        name: "ft.config",
        group: Group::Search,
        summary: "Reads or changes a setting of search.",
        arity: -3,
        flags: Flags::MODULE.with(Flags::ADMIN).with(Flags::NOSCRIPT),
        acl: AclCategory::SEARCH.with(ROUTINE_IF_READING),
        route: Route::Node,
        deprecated: Some(("8.0.0", "`CONFIG GET` and `CONFIG SET`")),
        ..Spec::DEFAULT
    },
    run: |c, r| match c.args.len() {
        3 if c.args.is(1, "get") => get(c, r),
        4 if c.args.is(1, "set") => set(c),
        _ => Err(Error::Text("ERR FT.CONFIG takes GET option, or SET option value")),
    },
};

fn get(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let found = OPTIONS.iter().filter(|(option, _)| glob::matches(c.args.at(2), option.as_bytes(), true));
    match r.resp3 {
        true => r.map(found.clone().count()),
        false => r.array(found.clone().count()),
    }
    for (option, directive) in found {
        if !r.resp3 {
            r.array(2);
        }
        r.simple(option);
        r.bulk(&c.core.view.config().get(&[directive.as_bytes()])[0].1);
    }
    Ok(Action::Done)
}

fn set(c: &mut Call<'_>) -> Result<Action, Error> {
    let (name, value) = (c.args.at(2), c.args.at(3));
    let found = OPTIONS.iter().find(|(option, _)| option.as_bytes().eq_ignore_ascii_case(name));
    let (_, directive) = found.ok_or_else(|| Error::repeating("Invalid option ", name, ""))?;
    set_pairs(c, &[(directive.as_bytes(), value)])
}
