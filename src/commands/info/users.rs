//! The section `userstats`: a line for each user that has done something, or is connected.

use super::figures::Figures;
use super::lines;
use crate::acl::UserId;
use crate::core::Core;
use crate::core::command::Call;
use crate::core::usage::Usage;
use hashbrown::HashMap;
use kvops::info::encode_name;
use std::cmp::Reverse;
use std::fmt::Write;

/// Monitoring tools ask for INFO ALL every few seconds, and make series of each line.
const BUSIEST_MAX: usize = 500;

/// The users that a reply lists.
#[derive(Clone, Copy)]
pub(crate) enum Listed {
    /// The caller's own, as it may not learn of the others.
    Only(UserId),
    /// Those with the most CPU time.
    Busiest,
    /// The section was asked for by its name.
    All,
}

#[derive(Default)]
pub(crate) struct UserFigures {
    usage: Usage,
    connections: u64,
}

impl Listed {
    pub(super) fn for_call(c: &mut Call<'_>) -> Listed {
        let user = c.client().user.clone();
        if !user.sees_other_users(c.core.view.users().commands()) {
            Listed::Only(user.id)
        } else if (1..c.args.len()).any(|at| c.args.is(at, "userstats")) {
            Listed::All
        } else {
            Listed::Busiest
        }
    }
}

pub(super) fn of_core(core: &mut Core, listed: Listed) -> HashMap<UserId, UserFigures> {
    let usages = core.counters.usage_by_user();
    let mut users: HashMap<_, _> =
        usages.into_iter().map(|(user, usage)| (user, UserFigures { usage, connections: 0 })).collect();
    for (_, connection) in core.connections.clients() {
        users.entry(connection.client.session.user).or_default().connections += 1;
    }
    if let Listed::Only(own) = listed {
        users.retain(|user, _| *user == own);
    }
    users
}

pub(super) fn write(f: &Figures, text: &mut String) {
    let mut sums: HashMap<UserId, UserFigures> = HashMap::new();
    for (user, part) in f.cores.iter().flat_map(|core| &core.users) {
        let sum = sums.entry(*user).or_default();
        sum.usage.add(&part.usage);
        sum.connections += part.connections;
    }
    let users = f.node.access.users();
    let mut rows: Vec<_> = sums.iter().filter_map(|(id, figures)| Some((&*users.by_id(*id)?.name, figures))).collect();
    rows.sort_unstable_by_key(|(name, figures)| (Reverse(figures.usage.nanos), *name));
    let left_out = if let Some(Listed::Busiest) = f.listed_users { rows.len().saturating_sub(BUSIEST_MAX) } else { 0 };
    rows.truncate(rows.len() - left_out);
    text.push_str("# Userstats\r\n");
    lines!(text,
        "userstats_scope" => if let Some(Listed::Only(_)) = f.listed_users { "own" } else { "all" },
        "userstats_left_out" => left_out,
    );
    for (name, UserFigures { usage, connections }) in rows {
        let Usage { commands, nanos, errors, bytes_in, bytes_out, added_bytes, freed_bytes, displacing_bytes, logins } = usage;
        let _infallible = write!(
            text,
            "userstat_{}:commands={commands},usec={},errors={errors},net_in={bytes_in},net_out={bytes_out},\
             connections={connections},logins={logins},data_added={added_bytes},data_freed={freed_bytes},\
             data_added_when_full={displacing_bytes}\r\n",
            encode_name(name),
            nanos / 1000,
        );
    }
}
