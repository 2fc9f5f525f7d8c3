//! All users and roles of a node.

use super::commands::Commands;
use super::role::{AclRole, Roles};
use super::rules::{RuleError, has_spaces, join_selectors};
use super::selector::Selector;
use super::user::{User, UserId};
use kvconfig::plain_text;
use kvshard::error::until_nul;
use kvshard::{Change, Error, Version};
use rpds::RedBlackTreeMapSync;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

const DEFAULT: &[u8] = b"default";

/// How to treat rules about commands that the node does not have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Unknown {
    Refused,
    /// For an embedded Sentinel, which has the data node's users but few of its commands.
    LeftOut,
}

/// Copied on every change; the copies share all that has not changed, so a change costs O(log N).
#[derive(Clone)]
pub(crate) struct Users {
    commands: Arc<Commands>,
    by_name: RedBlackTreeMapSync<Box<[u8]>, Arc<User>>,
    by_id: RedBlackTreeMapSync<UserId, Arc<User>>,
    roles: Roles,
    /// The id of the next new user.
    next_id: u64,
    unknown: Unknown,
    /// How many databases the node has.
    databases: u32,
    /// A password that the default user gets whenever users are loaded from a file. `None`: the file decides.
    pinned_password: Option<Arc<[u8]>>,
    included: Arc<Included>,
}

/// The users and roles that the configuration's included files have defined at the start.
#[derive(Clone, Default)]
struct Included {
    /// The rules, by name.
    users: BTreeMap<Box<[u8]>, Vec<u8>>,
    role_lines: HashSet<Vec<u8>>,
}

impl Users {
    /// Creates a set with only the default user, who may do everything. `password` is `requirepass`; empty means none.
    pub(crate) fn new(commands: Arc<Commands>, password: &[u8], unknown: Unknown) -> Users {
        let mut users = Users {
            commands,
            by_name: Default::default(),
            by_id: Default::default(),
            roles: Roles::default(),
            next_id: 1,
            unknown,
            databases: 1,
            pinned_password: None,
            included: Arc::default(),
        };
        users.add_default();
        users.set_default_password(password);
        users
    }

    /// Sets the number of the node's databases, for the users that are added or changed from now on.
    pub(crate) fn with_databases(self, databases: u32) -> Users {
        Users { databases, ..self }
    }

    fn add_default(&mut self) {
        let rules: [&[u8]; 5] = [b"+@all", b"~*", b"&*", b"on", b"nopass"];
        self.set(DEFAULT, &rules, false).expect("good rules");
    }

    /// Applies `requirepass`: sets the default user's only password. Empty means that none is needed.
    pub(crate) fn set_default_password(&mut self, password: &[u8]) {
        let rule = if password.is_empty() { b"nopass".to_vec() } else { [b">", password].concat() };
        self.set(DEFAULT, &[b"resetpass", &rule], false).expect("good rules");
    }

    /// Gives the default user this password, now and after each [`Users::loaded`].
    pub(crate) fn pin_default_password(&mut self, password: &[u8]) {
        self.pinned_password = Some(password.into());
        // A user who has the password may have a second one, during a rotation.
        if self.default_user().needs_no_password || !self.default_user().admits(password) {
            self.set_default_password(password);
        }
    }

    pub(crate) fn commands(&self) -> &Commands {
        &self.commands
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    pub(crate) fn by_id(&self, id: UserId) -> Option<&Arc<User>> {
        self.by_id.get(&id)
    }

    /// False for a user that is newer than this set.
    pub(crate) fn has_deleted(&self, id: UserId) -> bool {
        id.0 < self.next_id && self.by_id(id).is_none()
    }

    /// The current version of `user`. `None` if it was deleted, even if a new user has the same name.
    pub(crate) fn same(&self, user: &User) -> Option<&Arc<User>> {
        self.get(&user.name).filter(|found| found.id == user.id).or(user.is_peer().then(User::peer))
    }

    /// The user of clients that have not authenticated.
    pub(crate) fn default_user(&self) -> &Arc<User> {
        self.get(DEFAULT).expect("the default user is never removed")
    }

    /// In the order of their names.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// The users as lines of a configuration file, without the word `user`.
    pub(super) fn lines(&self, version: Version) -> impl ExactSizeIterator<Item = Vec<u8>> {
        self.iter().map(move |user| [&*user.name, b" ", &user.rules(&self.commands, version)].concat())
    }

    /// ACL SETUSER: applies all of the rules or none, creating the user if needed. `all_channels` is `acl-pubsub-default`.
    pub(crate) fn set(&mut self, name: &[u8], rules: &[&[u8]], all_channels: bool) -> Result<(), Error> {
        if has_spaces(name) {
            return Err(Error::Text("ERR Usernames can't contain spaces or null characters"));
        }
        let rules = join_selectors(rules).map_err(unmatched)?;
        let mut user = self.get(name).map_or_else(|| self.new_user(name, all_channels), |user| User::clone(user));
        for rule in &rules {
            let refuse =
                |error: RuleError| Error::repeating("ERR Error in ACL SETUSER modifier '", rule, &format!("': {}", error.text()));
            self.apply(&mut user, rule, all_channels).map_err(refuse)?;
        }
        self.put(user);
        Ok(())
    }

    fn new_user(&self, name: &[u8], all_channels: bool) -> User {
        User::new(name, UserId(self.next_id), Selector::new(&self.commands, all_channels))
    }

    fn apply(&self, user: &mut User, rule: &[u8], all_channels: bool) -> Result<(), RuleError> {
        self.excused(user.apply(rule, &self.commands, &self.roles, all_channels))
    }

    /// The result of a rule, without the error for a command that is to be left out.
    fn excused(&self, result: Result<(), RuleError>) -> Result<(), RuleError> {
        match result {
            Err(RuleError::UnknownCommand) if self.unknown == Unknown::LeftOut => Ok(()),
            result => result,
        }
    }

    fn put(&mut self, mut user: User) {
        user.settle(&self.commands, self.databases);
        self.next_id = self.next_id.max(user.id.0 + 1);
        self.take_out(&user.name);
        let user = Arc::new(user);
        self.by_id.insert_mut(user.id, user.clone());
        self.by_name.insert_mut(user.name.clone(), user);
    }

    fn take_out(&mut self, name: &[u8]) -> bool {
        let Some(id) = self.get(name).map(|user| user.id) else { return false };
        self.by_id.remove_mut(&id);
        self.by_name.remove_mut(name)
    }

    /// False: there is no such user.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        name != DEFAULT && self.take_out(name)
    }

    pub(crate) fn role(&self, name: &[u8]) -> Option<&Arc<AclRole>> {
        self.roles.get(name)
    }

    /// In the order of their names.
    pub(crate) fn roles(&self) -> impl ExactSizeIterator<Item = &Arc<AclRole>> {
        self.roles.values()
    }

    /// The users that have a role.
    pub(crate) fn members(&self, role: &[u8]) -> impl Iterator<Item = &Arc<User>> {
        self.iter().filter(move |user| user.roles().iter().any(|held| held.name() == role))
    }

    /// The roles as lines of a configuration file, without the word `role`.
    fn role_lines(&self, version: Version) -> impl Iterator<Item = Vec<u8>> {
        self.roles().map(move |role| role.line(&self.commands, version))
    }

    /// Notes that the user, as it is now, comes from an included file.
    pub(crate) fn note_included_user(&mut self, name: &[u8], version: Version) {
        let rules = self.get(name).map(|user| (user.name.clone(), user.rules(&self.commands, version)));
        Arc::make_mut(&mut self.included).users.extend(rules);
    }

    /// Notes that the role, as it is now, comes from an included file.
    pub(crate) fn note_included_role(&mut self, name: &[u8], version: Version) {
        let line = self.role(name).map(|role| role.line(&self.commands, version));
        Arc::make_mut(&mut self.included).role_lines.extend(line);
    }

    /// The `user` lines and the `role` lines of the main configuration file, without these words. What is still as an included file has
    /// defined it is left to that file. A deleted user of such a file gets a line that disables it.
    pub(crate) fn main_file_lines(&self, version: Version) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
        let mut users = Vec::new();
        for user in self.iter() {
            let rules = user.rules(&self.commands, version);
            if self.included.users.get(&user.name) != Some(&rules) {
                users.push([&*user.name, b" ", &rules].concat());
            }
        }
        let deleted = self.included.users.keys().filter(|name| self.get(name).is_none());
        users.extend(deleted.map(|name| [name, &b" off"[..]].concat()));
        (users, self.role_lines(version).filter(|line| !self.included.role_lines.contains(line)).collect())
    }

    /// The lines of an ACL file: the roles, then the users.
    pub(crate) fn file_lines(&self, version: Version) -> Vec<Vec<u8>> {
        let roles = self.role_lines(version).map(|line| [b"role ", &*line].concat());
        roles.chain(self.lines(version).map(|line| [b"user ", &*line].concat())).collect()
    }

    /// ACL SETROLE: applies all of the rules or none, creating the role if needed, and renews its users.
    pub(crate) fn set_role(&mut self, name: &[u8], rules: &[&[u8]], all_channels: bool) -> Result<(), Error> {
        let mut role = match self.role(name) {
            Some(role) => AclRole::clone(role),
            None => self.new_role(name, all_channels).map_err(|why| Error::Owned(format!("ERR {why}")))?,
        };
        for rule in &join_selectors(rules).map_err(unmatched)? {
            let refuse =
                |error: RuleError| Error::repeating("ERR Error in ACL SETROLE modifier '", rule, &format!("': {}", error.text()));
            self.excused(role.apply(rule, &self.commands, all_channels)).map_err(refuse)?;
        }
        let role = Arc::new(role);
        for mut user in self.members(name).map(|user| User::clone(user)).collect::<Vec<_>>() {
            user.follow_role(&role);
            self.put(user);
        }
        self.roles.insert_mut(name.into(), role);
        Ok(())
    }

    fn new_role(&self, name: &[u8], all_channels: bool) -> Result<AclRole, &'static str> {
        AclRole::new(name, Selector::new(&self.commands, all_channels))
    }

    /// ACL DELROLE: removes the roles, or none if a user has one of them. Returns how many there were.
    pub(crate) fn remove_roles(&mut self, names: &[&[u8]]) -> Result<usize, Error> {
        let held: HashSet<&[u8]> = self.iter().flat_map(|user| user.roles()).map(|role| role.name()).collect();
        if let Some(name) = names.iter().find(|name| held.contains(*name)) {
            return Err(Error::repeating("ERR Role '", name, "' is assigned to one or more users. Remove it from them first."));
        }
        Ok(names.iter().filter(|name| self.roles.remove_mut(**name)).count())
    }

    /// Applies a `role` line of the configuration or of an ACL file, without its first word. Errors quote no rule, which might be a password.
    pub(crate) fn declare_role(&mut self, words: &[impl AsRef<[u8]>], all_channels: bool) -> Result<(), String> {
        let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
        let [name, rules @ ..] = &words[..] else { return Err("role requires a role name".to_owned()) };
        let shown = name.escape_ascii();
        let mut role = self.new_role(name, all_channels).map_err(|why| format!("invalid role name '{shown}': {why}"))?;
        if self.role(name).is_some() {
            return Err(format!("Duplicate role '{shown}' found"));
        }
        let refuse = |why: &str| format!("Error in role declaration '{shown}': {why}");
        for rule in join_selectors(rules).map_err(|_| refuse("Unmatched parenthesis in selector definition"))? {
            self.excused(role.apply(rule.trim_ascii(), &self.commands, all_channels)).map_err(|error| refuse(error.text()))?;
        }
        self.roles.insert_mut(role.name().into(), Arc::new(role));
        Ok(())
    }

    /// Applies a `user` line of the configuration. The default user is reset first; every other user may have only one line.
    pub(crate) fn declare(&mut self, words: &[Vec<u8>], all_channels: bool) -> Result<(), String> {
        let words: Vec<&[u8]> = words.iter().map(|word| &**word).collect();
        let [name, rules @ ..] = &words[..] else { return Err("wrong number of arguments".to_owned()) };
        if has_spaces(name) {
            return Err("Spaces not allowed in ACL usernames".to_owned());
        }
        let rules = if *name == DEFAULT { [&[&b"reset"[..]], rules].concat() } else { rules.to_vec() };
        self.set(name, &rules, all_channels).map_err(|error| error.text().trim_start_matches("ERR ").to_owned())
    }

    /// ACL LOAD: builds the replacement users from the text of an ACL file. Before [`Change::AclLoadKeepsClients`], all but
    /// the default user count as new users, even if the name existed before. `Err` describes the invalid lines.
    pub(crate) fn loaded(&self, text: &[u8], file: &str, all_channels: bool, version: Version) -> Result<Users, String> {
        let mut users = Users { by_name: Default::default(), by_id: Default::default(), roles: Roles::default(), ..self.clone() };
        let mut errors = String::new();
        let text = plain_text(text);
        let mut lines: Vec<_> = text.split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii).enumerate().collect();
        // A user may stand before its roles.
        lines.sort_by_key(|(_, line)| !line.starts_with(b"role "));
        for (number, line) in lines {
            if let Err(error) = users.load_line(line, &format!("{file}:{}", number + 1), all_channels) {
                errors.push_str(&error);
            }
        }
        if !errors.is_empty() {
            errors.push_str("WARNING: ACL errors detected, no change to the previously active ACL rules was performed");
            return Err(errors);
        }
        if users.get(DEFAULT).is_none() {
            users.add_default();
        }
        if let Some(password) = &self.pinned_password {
            users.pin_default_password(password);
        }
        for old in self.iter().filter(|old| version.has(Change::AclLoadKeepsClients) || *old.name == *DEFAULT) {
            if let Some(new) = users.get(&old.name) {
                let mut same = User::clone(new);
                same.id = old.id;
                users.put(same);
            }
        }
        Ok(users)
    }

    /// `location` is the file name and line number.
    fn load_line(&mut self, line: &[u8], location: &str, all_channels: bool) -> Result<(), String> {
        if line.is_empty() || line.starts_with(b"#") {
            return Ok(());
        }
        let words: Vec<&[u8]> = line.split(|&byte| byte == b' ').collect();
        if let [b"role", rest @ ..] = &words[..] {
            return self.declare_role(rest, all_channels).map_err(|error| format!("{location}: {error}. "));
        }
        let [b"user", name, rules @ ..] = &words[..] else {
            return Err(format!("{location} should start with user keyword followed by the username. "));
        };
        let shown = String::from_utf8_lossy(name);
        if has_spaces(name) {
            return Err(format!("'{location}: username '{shown}' contains invalid characters. "));
        }
        if self.get(name).is_some() {
            let number = location.rsplit(':').next().unwrap_or_default();
            return Err(format!("WARNING: Duplicate user '{shown}' found on line {number}. "));
        }
        let rules = join_selectors(rules).map_err(|_| format!("{location}: Unmatched parenthesis in selector definition."))?;
        let (mut user, mut errors, mut has_told) = (self.new_user(name, all_channels), String::new(), false);
        for rule in rules {
            let rule = rule.trim_ascii();
            match self.apply(&mut user, rule, all_channels) {
                Ok(()) => {}
                Err(error @ RuleError::UnknownCommand) => {
                    let rule = String::from_utf8_lossy(until_nul(rule));
                    errors.push_str(&format!("{location}: Error in applying operation '{rule}': {}. ", error.text()));
                }
                // Other rules may contain a password, so the error does not quote them.
                Err(error) if !has_told => {
                    has_told = true;
                    errors.push_str(&format!("{location}: {}. ", error.text()));
                }
                Err(_) => {}
            }
        }
        self.put(user);
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }
}

/// `first`: the word with the parenthesis.
fn unmatched(first: &[u8]) -> Error {
    Error::repeating("ERR Unmatched parenthesis in acl selector starting at '", first, "'.")
}
