//! Compares the users: whether they can log in, with which passwords, and what they may do.
//!
//! Each make and version words the same permissions in its own way, so rules that read differently are expanded to the commands
//! that they allow. Users are not replicated, so each node of a cluster has its own. No hash of a password is shown.

use super::Trouble;
use super::node::Node;
use super::report::Report;
use super::side::Side;
use crate::client::Value;
use crate::terminal::quoted;
use std::collections::{BTreeMap, BTreeSet};

const SUBJECT: &str = "users";

type Names = BTreeSet<String>;

/// The users of one node.
struct Users {
    /// The replies to ACL GETUSER.
    by_name: BTreeMap<Vec<u8>, Value>,
    /// The commands of each category, also of `all`. A subcommand is `container|name`.
    categories: BTreeMap<String, Names>,
}

pub(crate) async fn compare(sides: &mut [Side<'_>; 2], report: &mut Report) -> Result<(), Trouble> {
    let mut nodes = [Vec::new(), Vec::new()];
    for (side, read) in sides.iter_mut().zip(&mut nodes) {
        for &at in &side.scanned {
            let Some(users) = Users::read(&mut side.nodes[at]).await? else { return Ok(()) };
            read.push((side.nodes[at].endpoint.clone(), users));
        }
    }
    let [of_a, of_b] = &nodes;
    let (Some(first_a), Some(first_b)) = (of_a.first(), of_b.first()) else { return Ok(()) };
    let pairs = of_b.iter().map(|b| (first_a, b)).chain(of_a[1..].iter().map(|a| (a, first_b)));
    let mut listed = BTreeSet::new();
    for ((at_a, a), (at_b, b)) in pairs {
        let location = if of_a.len() + of_b.len() > 2 { format!(" (nodes {at_a} and {at_b})") } else { String::new() };
        for name in a.by_name.keys().chain(b.by_name.keys()) {
            if let Some(text) = difference(name, a, b)
                && listed.insert(name)
            {
                report.list_definition("user", name, &(text + &location))?;
            }
        }
    }
    report.note_compared_users();
    Ok(())
}

impl Users {
    /// `None`: the node does not tell them, and the user has been warned.
    async fn read(node: &mut Node) -> Result<Option<Users>, Trouble> {
        let mut users = Users { by_name: BTreeMap::new(), categories: BTreeMap::new() };
        let Some(names) = node.ask_about(SUBJECT, &[b"ACL", b"USERS"]).await? else { return Ok(None) };
        for name in names.items() {
            let Some(user) = node.ask_about(SUBJECT, &[b"ACL", b"GETUSER", name.bytes()]).await? else { return Ok(None) };
            users.by_name.insert(name.bytes().to_vec(), user);
        }
        let Some(categories) = node.ask_about(SUBJECT, &[b"ACL", b"CAT"]).await? else { return Ok(None) };
        for category in categories.items() {
            let Some(commands) = node.ask_about(SUBJECT, &[b"ACL", b"CAT", category.bytes()]).await? else { return Ok(None) };
            let commands: Names = commands.items().iter().map(|command| command.text().to_lowercase()).collect();
            users.categories.entry("all".to_owned()).or_default().extend(commands.iter().cloned());
            users.categories.insert(category.text().to_lowercase(), commands);
        }
        Ok(Some(users))
    }

    fn knows(&self, command: &str) -> bool {
        self.categories.get("all").is_some_and(|all| all.contains(command))
    }

    /// The commands that these rules allow. One that is allowed only with a certain first argument is `command|argument`.
    fn allowed(&self, rules: &str) -> Names {
        let mut allowed = Names::new();
        for rule in rules.to_lowercase().split_whitespace() {
            let Some((sign, name)) = rule.split_at_checked(1) else { continue };
            let named = match name.strip_prefix('@') {
                Some(category) => self.categories.get(category).cloned().unwrap_or_default(),
                None => {
                    let all = self.categories.get("all").into_iter().flatten();
                    all.filter(|command| container(command) == name).cloned().chain([name.to_owned()]).collect()
                }
            };
            if sign == "+" {
                allowed.extend(named);
            } else {
                allowed
                    .retain(|command| !named.contains(command) && (self.knows(command) || !named.contains(container(command))));
            }
        }
        allowed
    }
}

fn container(command: &str) -> &str {
    command.split_once('|').map_or(command, |(container, _)| container)
}

/// The first way in which a user differs.
fn difference(name: &[u8], a: &Users, b: &Users) -> Option<String> {
    let Some(in_a) = a.by_name.get(name) else { return Some("only in B".to_owned()) };
    let Some(in_b) = b.by_name.get(name) else { return Some("only in A".to_owned()) };
    for (flag, text) in [("on", "is enabled"), ("nopass", "needs no password")] {
        match [in_a, in_b].map(|user| words(user, "flags").contains(flag)) {
            [true, false] => return Some(format!("{text} only in A")),
            [false, true] => return Some(format!("{text} only in B")),
            _ => {}
        }
    }
    if words(in_a, "passwords") != words(in_b, "passwords") {
        return Some("the passwords differ".to_owned());
    }
    if let Some(text) = permissions([in_a, in_b], a, b) {
        return Some(text);
    }
    let [of_a, of_b] = [in_a, in_b].map(|user| user.field("selectors").map_or(&[][..], Value::items));
    let is_same = |one, other| permissions([one, other], a, b).is_none();
    let are_same = of_a.iter().all(|one| of_b.iter().any(|other| is_same(one, other)))
        && of_b.iter().all(|other| of_a.iter().any(|one| is_same(one, other)));
    (!are_same).then(|| "the selectors differ".to_owned())
}

/// The first difference in the permissions of a user or a selector.
fn permissions(selectors: [&Value; 2], a: &Users, b: &Users) -> Option<String> {
    for (field, noun) in [("keys", "key pattern"), ("channels", "channel pattern"), ("databases", "database")] {
        let [mut of_a, mut of_b] = selectors.map(|selector| words(selector, field));
        // A server that has no such rule allows all databases.
        of_a.remove("alldbs");
        of_b.remove("alldbs");
        if let Some(word) = of_a.symmetric_difference(&of_b).next() {
            return Some(format!("the {noun} {} is only in {}", quoted(word.as_bytes()), side(of_a.contains(word))));
        }
    }
    let [rules_a, rules_b] = selectors.map(|selector| selector.field("commands").map(Value::text).unwrap_or_default());
    if rules_a == rules_b {
        return None;
    }
    let of_a = a.allowed(&rules_a);
    let of_b = b.allowed(&rules_b);
    // A container does nothing by itself, and a command that one side lacks is no matter of permissions.
    let counts = |command: &&String| {
        let prefix = format!("{command}|");
        a.knows(command) == b.knows(command) && !of_a.union(&of_b).any(|other| other.starts_with(&prefix) && a.knows(other))
    };
    let command = of_a.symmetric_difference(&of_b).find(counts)?;
    Some(format!("may run {} only in {}", quoted(command.as_bytes()), side(of_a.contains(command))))
}

fn side(is_a: bool) -> &'static str {
    if is_a { "A" } else { "B" }
}

/// The elements of a field that is an array, or the words of one that is a string.
fn words(selector: &Value, field: &str) -> Names {
    match selector.field(field) {
        Some(Value::Array(items)) => items.iter().map(|item| item.text().into_owned()).collect(),
        Some(text) => text.text().split_whitespace().map(str::to_owned).collect(),
        None => Names::new(),
    }
}
