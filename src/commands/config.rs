//! CONFIG GET, SET, REWRITE, RESETSTAT, HELP.
//!
//! [`kvconfig`] parses and checks the values; this module applies them. Steps that may fail (a directory, a limit, a port)
//! come first, under the lock of the node's configuration, so that either all directives change or none. Then every core takes
//! over the new configuration; the client is answered last.

use super::help::{container, write_help};
use crate::core::Core;
use crate::core::audit::scope::ROUTINE;
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::core::shared::{Node, log_level};
use crate::observe::{crash, log};
use crate::system::{limits, oom_score};
use crate::tls;
use kvconfig::structures::os_reason;
use kvconfig::{Config, Directive, SetContext, SetError, rewrite};
use kvshard::command::{Arg, ArgFlags, ArgKind, Command, Revision};
use kvshard::{Error, Flags, Group, Reply, Route, Spec};
use std::env;
use std::sync::Arc;

pub(crate) static COMMANDS: &[&NodeCommand] =
    &[&CONFIG, &CONFIG_GET, &CONFIG_SET, &CONFIG_REWRITE, &CONFIG_RESETSTAT, &CONFIG_HELP];

const FLAGS: Flags = Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::LOADING).with(Flags::STALE);

pub(crate) static CONFIG: NodeCommand = Command {
    spec: Spec {
        name: "config",
        group: Group::Server,
        since: "2.0.0",
        summary: "Commands about the server's configuration.",
        complexity: "Depends on the subcommand.",
        arity: -2,
        flags: Flags::NONE,
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: container,
};

pub(crate) static CONFIG_GET: NodeCommand = Command {
    spec: Spec {
        name: "config|get",
        group: Group::Server,
        since: "2.0.0",
        summary: "Shows the values of directives.",
        complexity: "O(N) in the number of directives",
        arity: -3,
        flags: FLAGS,
        args: &[
            Arg::new("parameter", ArgKind::Block(&[Arg::new("parameter", ArgKind::String)])).flags(ArgFlags::MULTIPLE).old_form(),
            Arg::new("parameter", ArgKind::String).flags(ArgFlags::MULTIPLE).new_form(),
        ],
        history: &[("7.0.0", "Several patterns in one call.")],
        route: Route::Node,
        acl: ROUTINE,
        ..Spec::DEFAULT
    },
    run: get,
};

fn get(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let patterns: Vec<&[u8]> = c.args.from(2).iter().collect();
    let mut found = c.core.view.config().get(&patterns);
    // With a password, a user that is only to watch could log in as one that may do everything.
    let user = c.client().user.clone();
    if !user.has_command(c.core.view.users().commands(), CONFIG_SET.spec.name) {
        found.retain(|(name, _)| !Config::is_sensitive(name));
    }
    r.map(found.len());
    for (name, value) in found {
        r.bulk(&name);
        r.bulk(&value);
    }
    Ok(Action::Done)
}

pub(crate) static CONFIG_SET: NodeCommand = Command {
    spec: Spec {
        name: "config|set",
        group: Group::Server,
        since: "2.0.0",
        summary: "Changes directives, all of those given or none.",
        complexity: "O(N) in the number of directives given",
        arity: -4,
        flags: FLAGS,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        args: &[Arg::new(
            "parameter_value",
            ArgKind::Block(&[Arg::new("parameter", ArgKind::String), Arg::new("value", ArgKind::String)]),
        )
        .renamed("data")
        .flags(ArgFlags::MULTIPLE)],
        history: &[("7.0.0", "Several directives in one call.")],
        is_secret: Some(|args, index| index >= 3 && index % 2 == 1 && Config::is_sensitive(args.at(index - 1))),
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: set,
};

fn set(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.args.len() % 2 == 1 {
        return Err(Error::Syntax);
    }
    let words: Vec<&[u8]> = c.args.from(2).iter().collect();
    let pairs: Vec<(&[u8], &[u8])> = words.as_chunks::<2>().0.iter().map(|pair| (pair[0], pair[1])).collect();
    set_pairs(c, &pairs)
}

/// Changes directives on all cores, and answers OK.
pub(super) fn set_pairs(c: &mut Call<'_>, pairs: &[(&[u8], &[u8])]) -> Result<Action, Error> {
    let context = SetContext {
        local_client: c.connection().link.socket.is_local(),
        loading: c.core.view.node().persistence.phase().is_loading(),
    };
    change(c.core.view.node(), pairs, context)?;
    let job = |core: &mut Core| core.apply_config(core.view.node().current_config());
    let gather = Gather::all_ok(job);
    // The cluster's state machine must also have the new configuration before the client continues.
    Ok(Action::Gather(if c.core.view.slots().is_some() { gather.asking_peers() } else { gather }))
}

/// Changes the node's configuration and applies what concerns the whole process rather than one core.
fn change(node: &Node, pairs: &[(&[u8], &[u8])], context: SetContext) -> Result<(), SetError> {
    let mut current = node.configuration.lock();
    let mut next = (**current).clone();
    let changed = next.set(pairs, context)?;
    // The files are read again even if their names are the same.
    let about_tls =
        pairs.iter().find_map(|(name, _)| Directive::find(name).filter(|directive| directive.name.starts_with("tls-")));
    let refused =
        |directive: &Directive, why| SetError::failed(directive.name, format!("Unable to update TLS configuration: {why}"));
    let tls = about_tls.map(|directive| tls::Context::load(&next).map_err(|why| refused(directive, why))).transpose()?;
    take_effect(node, &current, &next, &changed)?;
    tls.into_iter().for_each(|context| node.tls.set(context));
    if changed.iter().any(|directive| directive.name == "requirepass") {
        node.access.change_users(|users| users.set_default_password(&next.requirepass));
    }
    *current = Arc::new(next);
    node.replication.configured(&current);
    Ok(())
}

fn take_effect(node: &Node, current: &Config, next: &Config, changed: &[&Directive]) -> Result<(), SetError> {
    let has = |name: &str| changed.iter().any(|directive| directive.name == name);
    if has("tls-groups") {
        tls::groups::allowed(&next.tls_groups).map_err(|why| SetError::failed("tls-groups", why))?;
    }
    if has("priority-subnets") {
        next.check_priority_subnets().map_err(|why| SetError::failed("priority-subnets", why))?;
    }
    if has("maxclients") {
        make_room_for_clients(node, next)?;
    }
    if has("dir") {
        // Later segments would go to the new directory, and neither directory would have the whole data set.
        if current.appendonly || node.persistence.uses_aof_directory() {
            return Err(SetError::failed("dir", "The append-only file is in use, set appendonly to no first"));
        }
        env::set_current_dir(&next.dir.0).map_err(|error| SetError::failed("dir", os_reason(&error)))?;
    }
    let address = ["port", "tls-port", "bind"].into_iter().find(|name| has(name));
    if let Some(name) = address
        && !node.configuration.relisten(next)
    {
        if has("dir") {
            // Back to the old directory. This fails only if the directory was deleted meanwhile.
            let _gone_meanwhile = env::set_current_dir(&current.dir.0);
        }
        let reason = match name {
            "port" | "tls-port" => "Unable to listen on this port. Check server logs.",
            _ => "Failed to bind to specified addresses.",
        };
        return Err(SetError::failed(name, reason));
    }
    if has("oom-score-adj") || has("oom-score-adj-values") {
        let refused = |_| SetError::failed("oom-score-adj", "Failed to set current oom_score_adj. Check server logs.");
        oom_score::adjust(next).map_err(refused)?;
    }
    log::set_least(log_level(next));
    log::set_formats(next.log_format, next.log_timestamp_format);
    log::hide_user_data(next.hide_user_data_from_log);
    kvconfig::without_effect(next, changed.iter().copied()).iter().for_each(|line| log::notice(line));
    crash::set_enabled(next.crash_log_enabled);
    Ok(())
}

fn make_room_for_clients(node: &Node, next: &Config) -> Result<(), SetError> {
    let fitted = limits::fit_clients(next.clone(), node.cores).map_err(|reason| SetError::failed("maxclients", reason))?;
    if fitted.maxclients < next.maxclients {
        let reason =
            format!("The operating system is not able to handle the specified number of clients, try with {}", fitted.maxclients);
        return Err(SetError::failed("maxclients", reason));
    }
    Ok(())
}

pub(crate) static CONFIG_REWRITE: NodeCommand = Command {
    spec: Spec {
        name: "config|rewrite",
        group: Group::Server,
        since: "2.8.0",
        summary: "Brings the configuration file up to the values in effect.",
        arity: 2,
        flags: FLAGS,
        route: Route::Node,
        revisions: Revision::FOR_ALL_NODES,
        ..Spec::DEFAULT
    },
    run: rewrite_file,
};

fn rewrite_file(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    rewrite_with(c.core.view.node(), rewrite::Extent::default())?;
    r.ok();
    Ok(Action::Done)
}

pub(super) fn rewrite_with(node: &Node, extent: rewrite::Extent<'_>) -> Result<(), Error> {
    let Some(path) = node.configuration.file() else { return Err(Error::Text(rewrite::NO_FILE)) };
    // Under the lock, so that of two rewrites the later one has the newer values.
    let config = node.configuration.lock();
    let (users, roles) = node.user_and_role_lines(&config);
    if let Err(error) = rewrite::rewrite_file(path, &config, rewrite::Extent { users: Some(&users), roles: &roles, ..extent }) {
        let reason = os_reason(&error);
        log::warning(&format!("CONFIG REWRITE failed: {reason}"));
        return Err(Error::Owned(format!("ERR Rewriting config file: {reason}")));
    }
    log::warning("CONFIG REWRITE executed with success.");
    Ok(())
}

pub(crate) static CONFIG_RESETSTAT: NodeCommand = Command {
    spec: Spec {
        name: "config|resetstat",
        group: Group::Server,
        since: "2.0.0",
        summary: "Sets the server's statistics back to zero.",
        arity: 2,
        flags: FLAGS,
        route: Route::Node,
        revisions: Revision::FOR_ALL_NODES,
        ..Spec::DEFAULT
    },
    run: reset_statistics,
};

fn reset_statistics(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    c.core.view.node().replication.reset_counts();
    c.core.view.node().evictions.exceeded.reset();
    c.core.view.node().defrag.running.reset();
    c.core.view.node().tiering.iter().for_each(|tiering| tiering.file.reset_figures());
    c.core.view.node().access.log().counts.fill(0);
    Ok(Action::Gather(Gather::all_ok(Core::reset_statistics)))
}

pub(crate) static CONFIG_HELP: NodeCommand = Command {
    spec: Spec {
        name: "config|help",
        group: Group::Server,
        since: "5.0.0",
        summary: "Lists the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: help,
};

fn help(_c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let lines = [
        "GET <pattern> [<pattern> ...]",
        "    Show the directives whose names match a glob-style pattern, with their values.",
        "SET <directive> <value> [<directive> <value> ...]",
        "    Give directives new values; either all of them change or none.",
        "RESETSTAT",
        "    Set the statistics that INFO shows back to zero.",
        "REWRITE",
        "    Write the values in effect into the configuration file.",
    ];
    write_help(r, "CONFIG", &lines);
    Ok(Action::Done)
}

#[cfg(test)]
mod tests {
    use crate::commands;
    use kvconfig::Mode;
    use kvshard::command::ArgsBuf;

    #[test]
    fn secret_values_are_not_shown() {
        let line = ArgsBuf::from_slices(&[b"config", b"set", b"port", b"1", b"RequirePass", b"x", b"masterauth", b"y"]);
        let registry = commands::registry(Mode::Standalone);
        let command = registry.find(line.args()).expect("there");
        let shown = command.redacted(line.args(), kvshard::Version::BASE).expect("may hold some");
        let shown: Vec<_> = shown.args().iter().map(String::from_utf8_lossy).collect();
        assert_eq!(shown.join(" "), "config set port 1 RequirePass (redacted) masterauth (redacted)");
    }
}
