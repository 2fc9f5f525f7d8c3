//! ACL: shows and changes the users of the node. What rules mean is in [`crate::acl`].
//!
//! A change creates a new [`Users`], which every core adopts before the client gets its reply.

use super::help::{container, write_help, wrong_form};
use crate::acl::{Commands, Entry, Selector, Users};
use crate::core::Core;
use crate::core::audit::scope::{ROUTINE, ROUTINE_IF_READING};
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::exchange::ConnectionId;
use crate::observe::log;
use crate::system::process::random_hex;
use kvconfig::Config;
use kvconfig::rewrite::replace_file;
use kvconfig::structures::os_reason;
use kvconfig::values::AclPubsubDefault;
use kvshard::command::{Arg, ArgFlags, ArgKind, Command, Revision};
use kvshard::number::parse_i64;
use kvshard::{Args, Error, Flags, Group, Reply, Route, Spec, Version};
use sha2::{Digest, Sha256};
use std::fs;

pub(crate) static COMMANDS: &[&NodeCommand] =
    &[&ACL, &CAT, &DELUSER, &DIGEST, &DRYRUN, &GENPASS, &GETUSER, &HELP, &LIST, &LOAD, &LOG, &SAVE, &SETUSER, &USERS, &WHOAMI];

/// Flags of subcommands open to everyone, and of those that administer users.
const OPEN: Flags = Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE).with(Flags::SENTINEL);
pub(super) const ADMIN: Flags = OPEN.with(Flags::ADMIN);

/// For `..SPEC` in an item; name, summary, arity and flags are always written out.
const SPEC: Spec = Spec { group: Group::Server, since: "6.0.0", route: Route::Node, ..Spec::DEFAULT };

const OF_ALL_USERS: &str = "O(N) in the number of users";
const USERNAME: Arg = Arg::new("username", ArgKind::String);
pub(super) const RULES: Arg = Arg::new("rule", ArgKind::String).flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE));

const PASSWORD_BITS_DEFAULT: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;
const LOG_ENTRIES_DEFAULT: i64 = 10;

pub(crate) static ACL: NodeCommand = Command {
    spec: Spec {
        name: "acl",
        summary: "Commands about users and what they may do.",
        complexity: "Depends on subcommand.",
        arity: -2,
        flags: Flags::SENTINEL,
        ..SPEC
    },
    run: container,
};

pub(crate) static CAT: NodeCommand = Command {
    spec: Spec {
        name: "acl|cat",
        summary: "Lists the categories of commands, or the commands of one.",
        complexity: "O(1), as there is a fixed number of them",
        arity: -2,
        flags: OPEN,
        args: &[Arg::new("categoryname", ArgKind::String).renamed("category").flags(ArgFlags::OPTIONAL)],
        ..SPEC
    },
    run: cat,
};

fn cat(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let commands = c.core.view.users().commands();
    let names: Vec<&str> = match c.args.get(2) {
        None => commands.categories_in(c.core.view.config().redis_version).map(|category| category.name).collect(),
        Some(_) if c.args.len() > 3 => return Err(wrong_form(c.args)),
        Some(name) => {
            let shown = &name[..name.len().min(128)];
            let category = commands.category(name).ok_or_else(|| Error::repeating("ERR Unknown category '", shown, "'"))?;
            commands.names().filter(|(_, command)| category.members.has(*command)).map(|(name, _)| name).collect()
        }
    };
    r.array(names.len());
    names.iter().for_each(|name| r.bulk(name.as_bytes()));
    Ok(Action::Done)
}

pub(crate) static SETUSER: NodeCommand = Command {
    spec: Spec {
        name: "acl|setuser",
        summary: "Changes a user by rules, or makes one.",
        complexity: "O(N) in the number of rules given",
        arity: -3,
        flags: ADMIN,
        args: &[USERNAME, RULES],
        history: &[("6.2.0", "Patterns of channels."), ("7.0.0", "Selectors, and separate permissions to read and write keys.")],
        is_secret: Some(|_, index| index > 1),
        names_users: true,
        revisions: Revision::FOR_ALL_NODES,
        ..SPEC
    },
    run: set_user,
};

fn set_user(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let (name, rules) = (c.args.at(2), c.args.from(3).iter().collect::<Vec<_>>());
    let all_channels = allows_all_channels(c.core.view.config());
    c.core.view.node().access.change_users(|users| users.set(name, &rules, all_channels))?;
    Ok(tell_cores(c, |reply| reply.ok()))
}

/// Whether new users may use all channels.
pub(crate) fn allows_all_channels(config: &Config) -> bool {
    config.acl_pubsub_default == AclPubsubDefault::AllChannels
}

/// Makes all cores adopt the new users, then replies.
pub(super) fn tell_cores(c: &mut Call<'_>, answer: impl FnOnce(&mut Reply<'_>) + 'static) -> Action {
    let caller = c.client().id();
    let finish = move |core: &mut Core, index: ConnectionId, parts: Vec<bool>, reply: &mut Reply<'_>| {
        answer(reply);
        // The caller's own user may have been deleted.
        if parts.contains(&true) {
            core.connections.close(index, true);
        }
        Ok(())
    };
    Action::Gather(Gather::all(move |core| core.follow_users(Some(caller)), finish))
}

pub(crate) static DELUSER: NodeCommand = Command {
    spec: Spec {
        name: "acl|deluser",
        summary: "Removes users, and closes their connections.",
        complexity: "O(N) in the number of connections",
        arity: -3,
        flags: ADMIN,
        args: &[USERNAME.flags(ArgFlags::MULTIPLE)],
        names_users: true,
        revisions: Revision::FOR_ALL_NODES,
        ..SPEC
    },
    run: delete_users,
};

fn delete_users(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let names = c.args.from(2);
    if names.iter().any(|name| name == b"default") {
        return Err(Error::Text("ERR The 'default' user cannot be removed"));
    }
    let deleted = c.core.view.node().access.change_users(|users| names.iter().filter(|name| users.remove(name)).count());
    Ok(tell_cores(c, move |reply| reply.integer(deleted as i64)))
}

pub(crate) static GETUSER: NodeCommand = Command {
    spec: Spec {
        name: "acl|getuser",
        summary: "Shows a user's flags, passwords and rules.",
        complexity: "O(N) in the number of rules",
        arity: 3,
        flags: ADMIN,
        args: &[USERNAME],
        history: &[("6.2.0", "Patterns of channels."), ("7.0.0", "Selectors; keys and channels are shown as rules.")],
        names_users: true,
        acl: ROUTINE,
        ..SPEC
    },
    run: get_user,
};

fn get_user(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let users = c.core.view.users();
    let Some(user) = users.get(c.args.at(2)) else {
        r.null();
        return Ok(Action::Done);
    };
    let version = c.core.view.config().redis_version;
    let (flags, passwords) = (user.flags(version), user.passwords());
    // Clients of Redis expect neither `databases` nor `roles`.
    let has_databases = user.selectors().iter().any(|selector| selector.databases.is_some());
    let has_roles = !user.roles().is_empty();
    r.map(6 + usize::from(has_databases) + usize::from(has_roles));
    r.bulk(b"flags");
    r.set(flags.len());
    flags.iter().for_each(|flag| r.bulk(flag.as_bytes()));
    r.bulk(b"passwords");
    r.array(passwords.len());
    passwords.for_each(|password| r.bulk(password.as_bytes()));
    show_selectors(r, user.selectors(), has_databases, users.commands(), version);
    if has_roles {
        r.bulk(b"roles");
        r.array(user.roles().len());
        user.roles().iter().for_each(|role| r.bulk(role.name()));
    }
    Ok(Action::Done)
}

/// Writes four entries of a map, or five with `databases`: the first selector's rules, and `selectors` with the others.
pub(super) fn show_selectors(
    r: &mut Reply<'_>,
    selectors: &[Selector],
    has_databases: bool,
    commands: &Commands,
    version: Version,
) {
    let fields = 3 + usize::from(has_databases);
    let show_selector = |r: &mut Reply<'_>, selector: &Selector| {
        let rules = [
            ("commands", selector.command_rules(commands, version)),
            ("keys", selector.key_rules()),
            ("channels", selector.channel_rules()),
            ("databases", selector.database_rules()),
        ];
        for (name, rules) in &rules[..fields] {
            r.bulk(name.as_bytes());
            r.bulk(rules);
        }
    };
    let [first, others @ ..] = selectors else { unreachable!("users and roles have a selector from the beginning") };
    show_selector(r, first);
    r.bulk(b"selectors");
    r.array(others.len());
    for selector in others {
        r.map(fields);
        show_selector(r, selector);
    }
}

pub(crate) static DIGEST: NodeCommand = Command {
    spec: Spec {
        name: "acl|digest",
        since: "9.2.0",
        summary: "Returns a fingerprint of all users and roles.",
        complexity: OF_ALL_USERS,
        arity: 2,
        flags: ADMIN,
        acl: ROUTINE,
        ..SPEC
    },
    run: |c, r| {
        let lines = c.core.view.users().file_lines(c.core.view.config().redis_version);
        r.bulk(hex::encode(Sha256::digest(lines.join(&b'\n'))).as_bytes());
        Ok(Action::Done)
    },
};

pub(crate) static LIST: NodeCommand = Command {
    spec: Spec {
        name: "acl|list",
        summary: "Shows all roles and users as lines of a configuration file.",
        complexity: OF_ALL_USERS,
        arity: 2,
        flags: ADMIN,
        acl: ROUTINE,
        ..SPEC
    },
    run: |c, r| {
        let lines = c.core.view.users().file_lines(c.core.view.config().redis_version);
        r.array(lines.len());
        lines.iter().for_each(|line| r.bulk(line));
        Ok(Action::Done)
    },
};

pub(crate) static USERS: NodeCommand = Command {
    spec: Spec {
        name: "acl|users",
        summary: "Lists the names of all users.",
        complexity: OF_ALL_USERS,
        arity: 2,
        flags: ADMIN,
        acl: ROUTINE,
        ..SPEC
    },
    run: |c, r| {
        let users = c.core.view.users().iter();
        r.array(users.len());
        users.for_each(|user| r.bulk(&user.name));
        Ok(Action::Done)
    },
};

pub(crate) static WHOAMI: NodeCommand = Command {
    spec: Spec { name: "acl|whoami", summary: "Says as which user the connection has logged in.", arity: 2, flags: OPEN, ..SPEC },
    run: |c, r| {
        r.bulk(&c.client().user.name);
        Ok(Action::Done)
    },
};

pub(crate) static GENPASS: NodeCommand = Command {
    spec: Spec {
        name: "acl|genpass",
        summary: "Makes a password out of random bits.",
        arity: -2,
        flags: OPEN,
        args: &[Arg::new("bits", ArgKind::Integer).flags(ArgFlags::OPTIONAL)],
        ..SPEC
    },
    run: generate_password,
};

/// Parses the subcommand's optional integer argument; `default` if it is absent.
fn number_or(args: Args<'_>, default: i64) -> Result<i64, Error> {
    args.get(2).map_or(Ok(default), |word| parse_i64(word).ok_or(Error::NotInteger))
}

fn generate_password(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.args.len() > 3 {
        return Err(wrong_form(c.args));
    }
    let bits = number_or(c.args, PASSWORD_BITS_DEFAULT)?;
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Err(Error::Owned(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to {PASSWORD_BITS_MAX}"
        )));
    }
    const DIGITS: usize = 64;
    let digits = (bits as usize).div_ceil(4);
    let password: String = (0..digits.div_ceil(DIGITS)).map(|_| random_hex(DIGITS)).collect();
    r.bulk(&password.as_bytes()[..digits]);
    Ok(Action::Done)
}

pub(crate) static LOG: NodeCommand = Command {
    spec: Spec {
        name: "acl|log",
        summary: "Shows what users were refused lately, or forgets it.",
        complexity: "O(N) in the number of entries shown",
        arity: -2,
        flags: ADMIN,
        args: &[Arg::new(
            "operation",
            ArgKind::OneOf(&[Arg::new("count", ArgKind::Integer), Arg::new("reset", ArgKind::PureToken).token("RESET")]),
        )
        .flags(ArgFlags::OPTIONAL)],
        history: &[("7.2.0", "Entries have ids and times.")],
        acl: ROUTINE_IF_READING,
        ..SPEC
    },
    run: show_log,
};

fn show_log(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.args.len() > 3 {
        return Err(wrong_form(c.args));
    }
    if c.args.is(2, "reset") {
        c.core.view.node().access.log().clear();
        r.ok();
        return Ok(Action::Done);
    }
    let count = number_or(c.args, LOG_ENTRIES_DEFAULT)?;
    let entries = c.core.view.node().access.log().newest(usize::try_from(count).unwrap_or(0));
    r.array(entries.len());
    entries.iter().for_each(|entry| show_entry(r, entry, c.core.view.now(), c.core.view.config().redis_version));
    Ok(Action::Done)
}

fn show_entry(r: &mut Reply<'_>, entry: &Entry, now: i64, version: Version) {
    let has_id = version.has(kvshard::Change::AclLogIds);
    r.map(if has_id { 10 } else { 7 });
    r.integer_entry("count", entry.count as i64);
    r.text_entry("reason", entry.reason.name());
    r.text_entry("context", entry.context.name());
    for (name, value) in [("object", &entry.object), ("username", &entry.user)] {
        r.bulk(name.as_bytes());
        r.bulk(value);
    }
    r.bulk(b"age-seconds");
    r.double((now - entry.at_ms) as f64 / 1000.0);
    r.bulk(b"client-info");
    r.bulk(entry.client.trim_ascii_end());
    if has_id {
        r.integer_entry("entry-id", entry.id as i64);
        r.integer_entry("timestamp-created", entry.first_ms);
        r.integer_entry("timestamp-last-updated", entry.at_ms);
    }
}

pub(crate) static DRYRUN: NodeCommand = Command {
    spec: Spec {
        name: "acl|dryrun",
        since: "7.0.0",
        summary: "Says whether a user may run a command, without running it.",
        arity: -4,
        flags: ADMIN,
        args: &[
            USERNAME,
            Arg::new("command", ArgKind::String),
            Arg::new("arg", ArgKind::String).flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE)),
        ],
        acl: ROUTINE,
        ..SPEC
    },
    run: dry_run,
};

fn dry_run(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let (name, line) = (c.args.at(2), c.args.from(3));
    let user = c.core.view.users().get(name).ok_or_else(|| Error::repeating("ERR User '", name, "' not found"))?;
    let command = c.core.view.node().registry.find(line).filter(|command| line.len() == 1 || command.subcommands.is_empty());
    let command = command.ok_or_else(|| Error::repeating("ERR Command '", line.at(0), "' not found"))?;
    if !command.spec.arity_matches(line.len()) {
        return Err(Error::wrong_arity(command.spec.name));
    }
    match command.is_allowed(user, line, c.core.connections[c.connection].client.session.db) {
        Ok(()) => r.ok(),
        Err(denied) => r.bulk(&denied.explanation(command.spec, line, name, c.core.view.config().redis_version)),
    }
    Ok(Action::Done)
}

pub(crate) static LOAD: NodeCommand = Command {
    spec: Spec {
        name: "acl|load",
        summary: "Reads the users from their file again.",
        complexity: OF_ALL_USERS,
        arity: 2,
        flags: ADMIN,
        ..SPEC
    },
    run: load,
};

fn load(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let config = c.core.view.config().clone();
    has_file(&config)?;
    let read = |users: &mut Users| {
        *users = from_file(users, &config)?;
        Ok(())
    };
    c.core.view.node().access.change_users(read).map_err(|errors: String| Error::Owned(format!("ERR {errors}")))?;
    Ok(tell_cores(c, |reply| reply.ok()))
}

fn has_file(config: &Config) -> Result<(), Error> {
    if !config.aclfile.is_empty() {
        return Ok(());
    }
    Err(Error::Text(
        "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command and then \
         issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis configuration.",
    ))
}

/// Loads the replacement for `users` from `aclfile`.
pub(crate) fn from_file(users: &Users, config: &Config) -> Result<Users, String> {
    let path = config.aclfile.path();
    let text = fs::read(path)
        .map_err(|error| format!("Error loading ACLs, opening file '{}': {}", path.display(), os_reason(&error)))?;
    users.loaded(&text, &path.to_string_lossy(), allows_all_channels(config), config.redis_version)
}

pub(crate) static SAVE: NodeCommand = Command {
    spec: Spec {
        name: "acl|save",
        summary: "Writes the users into their file.",
        complexity: OF_ALL_USERS,
        arity: 2,
        flags: ADMIN,
        revisions: Revision::FOR_ALL_NODES,
        ..SPEC
    },
    run: save,
};

fn save(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    has_file(c.core.view.config())?;
    let mut text = c.core.view.users().file_lines(c.core.view.config().redis_version).join(&b'\n');
    text.push(b'\n');
    if let Err(error) = replace_file(c.core.view.config().aclfile.path(), &text, true, |_| Ok(())) {
        log::warning(&format!("Writing ACL file for ACL SAVE: {}", os_reason(&error)));
        return Err(Error::Text(
            "ERR There was an error trying to save the ACLs. Please check the server logs for more information",
        ));
    }
    r.ok();
    Ok(Action::Done)
}

pub(crate) static HELP: NodeCommand = Command {
    spec: Spec {
        name: "acl|help",
        summary: "Lists the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE).with(Flags::SENTINEL),
        ..SPEC
    },
    run: help,
};

fn help(_c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let lines = [
        "CAT [<category>]",
        "    List the categories of commands, or the commands of one.",
        "DELROLE <rolename> [<rolename> ...]",
        "    Remove roles that no user has.",
        "DELUSER <username> [<username> ...]",
        "    Remove users, and close their connections.",
        "DIGEST",
        "    Return a fingerprint of all users and roles.",
        "DRYRUN <username> <command> [<arg> ...]",
        "    Say whether a user may run a command, without running it.",
        "GETROLE <rolename>",
        "    Show a role's rules and users.",
        "GETUSER <username>",
        "    Show a user's flags, passwords and rules.",
        "GENPASS [<bits>]",
        "    Make a password out of random bits, 256 by default.",
        "LIST",
        "    Show all roles and users as lines of a configuration file.",
        "LOAD",
        "    Read the users from the ACL file again.",
        "LOG [<count> | RESET]",
        "    Show what users were refused lately, or forget it.",
        "ROLES",
        "    List the names of all roles.",
        "SAVE",
        "    Write the users into the ACL file.",
        "SETROLE <rolename> [<rule> ...]",
        "    Change a role by rules, or make one.",
        "SETUSER <username> <attribute> [<attribute> ...]",
        "    Change a user by rules, or make one.",
        "USERS",
        "    List the names of all users.",
        "WHOAMI",
        "    Say as which user this connection has logged in.",
    ];
    write_help(r, "ACL", &lines);
    Ok(Action::Done)
}
