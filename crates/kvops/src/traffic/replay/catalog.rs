//! What a replay knows of each command: what the servers' COMMAND says, and the little that COMMAND lacks.

use crate::client::Value;
use crate::terminal::printable;
use std::collections::HashMap;
use std::rc::Rc;

/// Commands whose replies describe the server or its way of storing, beyond those that COMMAND marks as nondeterministic.
const ABOUT_SERVER: &str = "hello client command memory object role lolwut function|list function|dump function|stats xinfo \
    unsubscribe punsubscribe sunsubscribe ft.info ft.profile ft.explain ft.explaincli ft.cursor ts.info json.debug bf.info \
    bf.scandump cf.info cf.scandump tdigest.info vinfo vlinks vrandmember arinfo";
/// Commands whose replies have times that are left, or have passed. DBSIZE counts expired keys until they are collected.
const WITH_TIMES: &str = "ttl pttl expiretime pexpiretime httl hpttl hexpiretime hpexpiretime xpending dbsize";
/// Commands whose replies have no fixed order, beyond those that COMMAND marks.
const UNORDERED: &str = "pubsub ft.search ft.aggregate ft._list ft.tagvals ts.mget ts.mrange ts.mrevrange ts.queryindex";

/// How two right replies to a command may differ. Each allows all that those before it do.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Variation {
    #[default]
    None,
    Order,
    /// In the sizes of integers that are not negative.
    Numbers,
    Any,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Spec {
    /// In lower case and printable. A subcommand is `container|name`.
    pub name: String,
    flags: Vec<String>,
    /// The command's one key is its first argument.
    pub has_one_key: bool,
    pub variation: Variation,
}

#[derive(Default)]
pub(super) struct Catalog {
    by_name: HashMap<Vec<u8>, Rc<Spec>>,
}

impl Spec {
    pub(super) fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|other| other == flag)
    }

    /// Whether its name, or that of its container, is one of these, which are divided by spaces.
    pub(super) fn is_among(&self, names: &str) -> bool {
        names.split(' ').any(|name| self.name.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|')))
    }
}

impl Catalog {
    /// Adds a server's reply to COMMAND. kvcore's comes first. A command is administrative if either server says so, or if only the
    /// other has it and calls it dangerous.
    pub(super) fn add(&mut self, commands: &Value, is_own: bool) {
        for command in commands.items() {
            let list = |position: usize| command.items().get(position).map_or(&[][..], Value::items);
            let has = |position: usize, word: &str| list(position).iter().any(|item| item.bytes() == word.as_bytes());
            let [name, _, _, first_key, last_key, ..] = command.items() else { continue };
            let name = name.bytes().to_ascii_lowercase();
            let is_foreign = !is_own && !self.by_name.contains_key(&name);
            let spec = self.by_name.entry(name).or_insert_with_key(|name| {
                let has_one_key = [first_key, last_key] == [&Value::Integer(1); 2] && !has(2, "movablekeys");
                Rc::new(Spec { name: printable(name), has_one_key, ..Spec::default() })
            });
            let spec = Rc::make_mut(spec);
            spec.flags
                .extend(["admin", "write", "readonly", "blocking"].into_iter().filter(|flag| has(2, flag)).map(String::from));
            if is_foreign && has(6, "@dangerous") {
                spec.flags.push("admin".to_owned());
            }
            let variation = if spec.is_among(WITH_TIMES) {
                Variation::Numbers
            } else if spec.is_among(ABOUT_SERVER) || spec.name.ends_with("|help") || has(7, "nondeterministic_output") {
                Variation::Any
            } else if spec.is_among(UNORDERED) || has(7, "nondeterministic_output_order") {
                Variation::Order
            } else {
                Variation::None
            };
            spec.variation = spec.variation.max(variation);
            if let Some(subcommands) = command.items().get(9).filter(|subcommands| !subcommands.items().is_empty()) {
                spec.flags.push("container".to_owned());
                self.add(subcommands, is_own);
            }
        }
    }

    /// The description of a command or subcommand. That of an unknown one has only its name.
    pub(super) fn find(&self, words: &[Vec<u8>]) -> Rc<Spec> {
        let mut name = words.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
        let mut found = self.by_name.get(&name);
        if let Some(subcommand) = words.get(1).filter(|_| found.is_some_and(|spec| spec.has("container"))) {
            name = [name, subcommand.to_ascii_lowercase()].join(&b'|');
            found = self.by_name.get(&name).or(found.filter(|container| container.has("admin")));
        }
        found.cloned().unwrap_or_else(|| Rc::new(Spec { name: printable(name), ..Spec::default() }))
    }

    /// How the replies of the commands that a script's text names may differ.
    pub(super) fn of_script(&self, text: &[u8]) -> Variation {
        let text = text.to_ascii_lowercase();
        let is_random = memchr::memmem::find(&text, b"math.random").is_some();
        let mut variation = if is_random { Variation::Any } else { Variation::None };
        for call in memchr::memmem::find_iter(&text, b"call") {
            let rest = text[call + "call".len()..].trim_ascii_start().strip_prefix(b"(").unwrap_or_default().trim_ascii_start();
            let [quote @ (b'"' | b'\''), rest @ ..] = rest else { continue };
            let Some(spec) = rest.split(|byte| byte == quote).next().and_then(|name| self.by_name.get(name)) else { continue };
            // The ids of a stream are times, which never count.
            if !spec.is_among("xadd xtrim") {
                variation = variation.max(spec.variation);
            }
        }
        variation
    }
}
