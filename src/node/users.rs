//! The initial ACL users, from the configuration's `user` and `role` lines or from an ACL file.

use crate::acl::{Unknown, Users};
use crate::commands::acl::{allows_all_channels, from_file};
use crate::core::registry::Registry;
use crate::observe::log;
use kvconfig::Config;
use kvconfig::load::{Declaration, Declared, LoadError, Origin};
use std::collections::HashSet;

/// The position of included files in [`by_source`].
const INCLUDED: usize = 0;

/// Builds the default user and the users that the `user` lines declare.
pub(super) fn declared(registry: &Registry, config: &Config, declared: &Declared, unknown: Unknown) -> Result<Users, LoadError> {
    let mut users = Users::new(registry.for_rules(), &config.requirepass, unknown).with_databases(config.database_count());
    let all_channels = allows_all_channels(config);
    for (source, lines) in by_source(&declared.roles).iter().enumerate() {
        let names: Vec<&[u8]> = lines.iter().map(|line| &*line.words[0]).collect();
        users.remove_roles(&names).expect("no user has a role yet");
        for line in lines {
            users.declare_role(&line.words, all_channels).map_err(|reason| LoadError::at(&line.location, reason))?;
            if source == INCLUDED {
                users.note_included_role(&line.words[0], config.redis_version);
            }
        }
    }
    for (source, lines) in by_source(&declared.users).iter().enumerate() {
        let mut names = HashSet::new();
        for line in lines {
            let name = &line.words[0];
            if !names.insert(name) {
                return Err(LoadError::at(
                    &line.location,
                    "Duplicate user found. A user can only be defined once in config files",
                ));
            }
            users.remove(name);
            users.declare(&line.words, all_channels).map_err(|reason| LoadError::at(&line.location, reason))?;
            if source == INCLUDED {
                users.note_included_user(name, config.redis_version);
            }
        }
    }
    if let Some(password) = &declared.default_password {
        users.pin_default_password(password);
    }
    Ok(users)
}

/// The lines of included files, of the main file, and of the command line. A later source replaces a user or role of an earlier one,
/// because CONFIG REWRITE can write only the main file.
fn by_source(lines: &[Declaration]) -> [Vec<&Declaration>; 3] {
    let mut sources: [Vec<_>; 3] = Default::default();
    for line in lines {
        let source = match line.location.origin {
            Origin::Included(_) => INCLUDED,
            Origin::Main => 1,
            Origin::CommandLine | Origin::Variable(_) => 2,
        };
        sources[source].push(line);
    }
    sources
}

/// Says in the log which users cannot log in: a line without `on` is a common mistake.
pub(super) fn tell_disabled(users: &Users) {
    for user in users.iter().filter(|user| !user.is_enabled) {
        let name = String::from_utf8_lossy(&user.name);
        log::notice(&format!(
            "The user '{name}' is disabled (there is no 'on' modifier in the user description). Make sure this is not a configuration error."
        ));
    }
}

/// Checks the default user against the password that the operator has asked for. As in Redis, a `user default` line or an ACL file
/// prevails over `requirepass`, which is worth a warning.
pub(super) fn check_default(users: &Users, config: &Config, declared: &Declared) -> Result<(), String> {
    let default = users.default_user();
    if declared.needs_password && default.admits_strangers() {
        return Err("There is no password: set REDIS_PASSWORD or REDIS_PASSWORD_FILE, or ALLOW_EMPTY_PASSWORD=yes.".to_owned());
    }
    if config.requirepass.is_empty() {
        return Ok(());
    }
    let source = if config.aclfile.is_empty() { "the line 'user default'" } else { "the ACL file" };
    if default.admits_strangers() {
        log::warning(&format!("requirepass has no effect: {source} lets clients in without a password."));
    } else if !default.admits(&config.requirepass) {
        log::warning(&format!("requirepass has no effect: {source} disables the default user, or gives it another password."));
    } else if declared.default_password.is_some() && !config.aclfile.is_empty() {
        log::notice("The default user has the password of the container's variables or arguments, whatever the ACL file says.");
    }
    Ok(())
}

/// Returns the users from `aclfile` if one is configured, otherwise `users`.
pub(super) fn or_of_file(users: Users, config: &Config, declared: &Declared) -> Result<Users, String> {
    if config.aclfile.is_empty() {
        return Ok(users);
    }
    if !declared.users.is_empty() || !declared.roles.is_empty() {
        return Err("Configuring Redis with users defined in redis.conf and at the same setting an ACL file path is invalid. This setup is very \
                    likely to lead to configuration errors and security holes, please define either an ACL file or declare users directly in \
                    your redis.conf, but not both."
            .to_owned());
    }
    from_file(&users, config).map_err(|errors| format!("Aborting Redis startup because of ACL errors: {errors}"))
}
