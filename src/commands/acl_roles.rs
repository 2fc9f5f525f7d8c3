//! The subcommands of ACL that show and change roles, as in Valkey 9.2.

use super::acl::{ADMIN, RULES, allows_all_channels, show_selectors, tell_cores};
use crate::core::audit::scope::ROUTINE;
use crate::core::command::{Action, Call, NodeCommand};
use kvshard::command::{Arg, ArgFlags, ArgKind, Command, Revision};
use kvshard::{Error, Group, Reply, Route, Spec};

pub(crate) static COMMANDS: &[&NodeCommand] = &[&DELROLE, &GETROLE, &ROLES, &SETROLE];

const SPEC: Spec = Spec {
    group: Group::Server,
    since: "9.2.0",
    complexity: "O(N) in the number of users",
    flags: ADMIN,
    route: Route::Node,
    ..Spec::DEFAULT
};

const ROLENAME: Arg = Arg::new("rolename", ArgKind::String);

static SETROLE: NodeCommand = Command {
    spec: Spec {
        name: "acl|setrole",
        summary: "Changes a role by rules, or makes one.",
        arity: -3,
        args: &[ROLENAME, RULES],
        // A password is refused, but may have been sent by mistake.
        is_secret: Some(|_, index| index > 2),
        revisions: Revision::FOR_ALL_NODES,
        ..SPEC
    },
    run: |c, _| {
        let name = c.args.at(2);
        let rules: Vec<_> = c.args.from(3).iter().collect();
        let all_channels = allows_all_channels(c.core.view.config());
        c.core.view.node().access.change_users(|users| users.set_role(name, &rules, all_channels))?;
        Ok(tell_cores(c, |reply| reply.ok()))
    },
};

static DELROLE: NodeCommand = Command {
    spec: Spec {
        name: "acl|delrole",
        summary: "Removes roles that no user has.",
        arity: -3,
        args: &[ROLENAME.flags(ArgFlags::MULTIPLE)],
        revisions: Revision::FOR_ALL_NODES,
        ..SPEC
    },
    run: |c, _| {
        let names: Vec<_> = c.args.from(2).iter().collect();
        let deleted = c.core.view.node().access.change_users(|users| users.remove_roles(&names))?;
        Ok(tell_cores(c, move |reply| reply.integer(deleted as i64)))
    },
};

static GETROLE: NodeCommand = Command {
    spec: Spec {
        name: "acl|getrole",
        summary: "Shows a role's rules and users.",
        arity: 3,
        args: &[ROLENAME],
        acl: ROUTINE,
        ..SPEC
    },
    run: get_role,
};

fn get_role(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let users = c.core.view.users();
    let Some(role) = users.role(c.args.at(2)) else {
        r.null();
        return Ok(Action::Done);
    };
    let members: Vec<_> = users.members(role.name()).collect();
    r.map(6);
    show_selectors(r, role.selectors(), true, users.commands(), c.core.view.config().redis_version);
    r.bulk(b"users");
    r.array(members.len());
    members.iter().for_each(|user| r.bulk(&user.name));
    Ok(Action::Done)
}

static ROLES: NodeCommand = Command {
    spec: Spec {
        name: "acl|roles",
        summary: "Lists the names of all roles.",
        complexity: "O(N) in the number of roles",
        arity: 2,
        acl: ROUTINE,
        ..SPEC
    },
    run: |c, r| {
        let roles = c.core.view.users().roles();
        r.array(roles.len());
        roles.for_each(|role| r.bulk(role.name()));
        Ok(Action::Done)
    },
};
