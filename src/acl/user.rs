//! One user: whether it is enabled, its passwords, its selectors and its roles.

use super::commands::Commands;
use super::databases::Selected;
use super::role::{self, AclRole, Roles};
use super::rules::{RuleError, apply_to_selectors, rules_of};
use super::selector::Access;
use super::selector::{Denied, Keys, Selector, allows_channel};
use kvshard::error::until_nul;
use kvshard::{Args, Change, Spec, Version};
use sha2::{Digest, Sha256};
use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

/// Passwords are kept as their SHA-256.
pub(super) type Hash = [u8; 32];

/// The beginning of the rule that lists a user's roles.
const ROLE_RULE: &[u8] = b"role=";

/// Distinguishes a user from a deleted one of the same name. It stays the same when the user is modified, and is never used again.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct UserId(pub u64);

impl UserId {
    /// Of clients that have yet to log in, and of the node's own.
    pub(crate) const NOBODY: UserId = UserId(0);
}

#[derive(Clone, Debug)]
pub(crate) struct User {
    pub name: Box<[u8]>,
    pub id: UserId,
    pub is_enabled: bool,
    /// Any password is accepted.
    pub needs_no_password: bool,
    /// `Some(false)` is `skip-sanitize-payload`. For display only: kvcore checks RESTORE payloads for every user.
    sanitizes: Option<bool>,
    passwords: Vec<Hash>,
    /// The first selector holds the rules outside of parentheses.
    selectors: Vec<Selector>,
    roles: Vec<Arc<AclRole>>,
    /// The user may do everything, so the gate skips permission checks for its clients.
    is_free: bool,
    /// Whether SORT may use whatever keys its patterns name.
    reads_all_keys: bool,
    /// How many databases the node has.
    databases: u32,
}

impl User {
    /// A user that can do nothing, and cannot log in.
    pub(super) fn new(name: &[u8], id: UserId, selector: Selector) -> User {
        User {
            name: name.into(),
            id,
            is_enabled: false,
            needs_no_password: false,
            sanitizes: None,
            passwords: Vec::new(),
            selectors: vec![selector],
            roles: Vec::new(),
            is_free: false,
            reads_all_keys: false,
            databases: 0,
        }
    }

    /// The user of connections that need no authentication; it may do everything.
    pub(crate) fn unlimited() -> &'static Arc<User> {
        static UNLIMITED: LazyLock<Arc<User>> = LazyLock::new(|| {
            let none = Selector::new(&Commands::new(&[]), true);
            Arc::new(User {
                is_enabled: true,
                is_free: true,
                reads_all_keys: true,
                ..User::new(b"default", UserId::NOBODY, none)
            })
        });
        &UNLIMITED
    }

    /// The user of the connections on which other nodes search. It has only the commands that need no authentication.
    pub(crate) fn peer() -> &'static Arc<User> {
        static PEER: LazyLock<Arc<User>> = LazyLock::new(|| {
            Arc::new(User {
                selectors: Vec::new(),
                ..User::new(b"(cluster)", UserId(u64::MAX), Selector::new(&Commands::new(&[]), false))
            })
        });
        &PEER
    }

    pub(crate) fn is_peer(&self) -> bool {
        self.id == User::peer().id
    }

    #[inline]
    pub(crate) fn is_free(&self) -> bool {
        self.is_free
    }

    /// For the default user: whether clients may act as this user without authenticating.
    pub(crate) fn admits_strangers(&self) -> bool {
        self.is_enabled && self.needs_no_password
    }

    pub(crate) fn reads_all_keys(&self) -> bool {
        self.reads_all_keys
    }

    /// Whether the user may run a command in database `db`; `command` is the number of the command that `spec` describes.
    pub(crate) fn check(&self, command: usize, spec: &Spec, args: Args<'_>, db: u32) -> Result<(), Denied> {
        if self.is_free || (spec.flags.has(kvshard::Flags::NO_AUTH) && self.is_peer()) {
            return Ok(());
        }
        let (keys, selected) = (Keys::of(spec, args), Selected { db, count: self.databases });
        let mut reason = Denied::Database(0);
        for selector in self.all_selectors() {
            match selector.check(command, spec, args, &keys, selected) {
                Ok(()) => return Ok(()),
                Err(denied) => reason = reason.max(denied),
            }
        }
        Err(reason)
    }

    /// Whether the user may run the command of this name, which has no keys.
    pub(crate) fn has_command(&self, commands: &Commands, name: &str) -> bool {
        let is_allowed = |command| self.all_selectors().any(|selector| selector.commands.has(command));
        self.is_free || commands.find(name.as_bytes()).is_some_and(is_allowed)
    }

    /// Whether reports may name other users to this one.
    pub(crate) fn sees_other_users(&self, commands: &Commands) -> bool {
        self.has_command(commands, "acl|users")
    }

    /// Whether the command with this number may use every key of database 0 that has the prefix.
    pub(crate) fn may_use_prefix(&self, command: usize, prefix: &[u8], access: Access) -> bool {
        self.is_free || self.all_selectors().any(|selector| selector.allows_prefix(command, prefix, access))
    }

    /// For a command that finds its keys by itself.
    pub(crate) fn may_read_key(&self, command: usize, db: u32, key: &[u8]) -> bool {
        self.is_free || self.all_selectors().any(|selector| selector.allows_reading(command, db, key))
    }

    /// For a command that does not know the key's database.
    pub(crate) fn may_read_key_anywhere(&self, command: usize, key: &[u8]) -> bool {
        self.allows_anywhere(|selector| selector.allows_reading(command, 0, key))
    }

    pub(crate) fn may_read_prefix_anywhere(&self, command: usize, prefix: &[u8]) -> bool {
        self.allows_anywhere(|selector| selector.allows_prefix(command, prefix, Access::READ))
    }

    fn allows_anywhere(&self, allows: impl Fn(&Selector) -> bool) -> bool {
        self.is_free || self.all_selectors().any(|selector| selector.allows_every_database() && allows(selector))
    }

    /// Whether the password is one of the user's, and the user may log in. The running time reveals nothing about the passwords.
    pub(crate) fn admits(&self, password: &[u8]) -> bool {
        let given = hash(password);
        let fits = self.passwords.iter().fold(false, |fits, known| fits | is_same(known, &given));
        self.is_enabled && (self.needs_no_password || fits)
    }

    /// Whether this user still allows every subscription that `before`, its earlier version, allowed.
    pub(crate) fn keeps_channels_of(&self, before: &User) -> bool {
        let allowed: HashSet<&[u8]> = self.channels().map(|pattern| &**pattern).collect();
        let has_all = |user: &User| user.all_selectors().any(|selector| selector.all_channels);
        has_all(self) || (!has_all(before) && before.channels().all(|pattern| allowed.contains(&**pattern)))
    }

    /// Whether a subscription to a channel, or to a pattern of channels, may stay.
    pub(crate) fn may_hear(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.all_selectors().any(|selector| selector.all_channels || allows_channel(&selector.channels, channel, is_pattern))
    }

    /// The user's own selectors, then those of its roles. Any one of them can allow a command.
    fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        self.selectors.iter().chain(self.roles.iter().flat_map(|role| role.selectors()))
    }

    pub(crate) fn roles(&self) -> &[Arc<AclRole>] {
        &self.roles
    }

    /// Replaces the earlier version of one of the user's roles.
    pub(super) fn follow_role(&mut self, new: &Arc<AclRole>) {
        self.roles.iter_mut().filter(|role| role.name() == new.name()).for_each(|role| *role = new.clone());
    }

    fn channels(&self) -> impl Iterator<Item = &Box<[u8]>> {
        self.all_selectors().flat_map(|selector| &selector.channels)
    }

    /// Changes the user by one rule. `all_channels`: new selectors allow all channels.
    pub(super) fn apply(&mut self, rule: &[u8], commands: &Commands, roles: &Roles, all_channels: bool) -> Result<(), RuleError> {
        match (&*until_nul(rule).to_ascii_lowercase(), rule) {
            (b"on", _) => self.is_enabled = true,
            (b"off", _) => self.is_enabled = false,
            (b"skip-sanitize-payload", _) => self.sanitizes = Some(false),
            (b"sanitize-payload", _) => self.sanitizes = Some(true),
            (b"nopass", _) => (self.needs_no_password, self.passwords) = (true, Vec::new()),
            (b"resetpass", _) => (self.needs_no_password, self.passwords) = (false, Vec::new()),
            (_, [b'>', password @ ..]) => self.add_password(hash(password)),
            (_, [b'#', digits @ ..]) => self.add_password(parse_hash(digits)?),
            (_, [b'<', password @ ..]) => self.remove_password(hash(password))?,
            (_, [b'!', digits @ ..]) => self.remove_password(parse_hash(digits)?)?,
            (b"resetroles", _) => self.roles.clear(),
            (lower, _) if lower.starts_with(ROLE_RULE) => self.roles = role::listed(roles, &rule[ROLE_RULE.len()..])?,
            (b"reset", _) => {
                let selector = Selector::new(commands, all_channels);
                *self = User { sanitizes: Some(true), ..User::new(&self.name, self.id, selector) };
            }
            _ => apply_to_selectors(&mut self.selectors, rule, commands, all_channels)?,
        }
        Ok(())
    }

    /// Recomputes the cached flags. Call after applying rules.
    pub(super) fn settle(&mut self, commands: &Commands, databases: u32) {
        let sorts = |selector: &Selector| selector.commands.shared(&commands.with_dynamic_keys) > 0;
        let selectors: Vec<&Selector> = self.all_selectors().collect();
        let is_free = selectors.iter().any(|selector| selector.allows_everything(commands));
        // The flag holds in every database, so a selector that is limited to some must not lend it to another one.
        let reads = |selector: &Selector| selector.reads_all_keys() && sorts(selector);
        self.reads_all_keys = selectors.iter().any(|selector| reads(selector) && selector.databases.is_none())
            || (selectors.iter().any(|selector| reads(selector))
                && selectors.iter().all(|selector| reads(selector) || !sorts(selector)));
        self.is_free = is_free;
        self.databases = databases;
    }

    fn add_password(&mut self, password: Hash) {
        if !self.passwords.contains(&password) {
            self.passwords.push(password);
        }
        self.needs_no_password = false;
    }

    fn remove_password(&mut self, password: Hash) -> Result<(), RuleError> {
        let at = self.passwords.iter().position(|known| *known == password).ok_or(RuleError::NoSuchPassword)?;
        self.passwords.remove(at);
        Ok(())
    }

    /// The flags as ACL GETUSER lists them.
    pub(crate) fn flags(&self, version: Version) -> Vec<&'static str> {
        let sanitizes = self.sanitizes.or(version.has(Change::AclRulesAsGiven).then_some(true));
        let sanitizes = sanitizes.map(|on| if on { "sanitize-payload" } else { "skip-sanitize-payload" });
        let enabled = if self.is_enabled { "on" } else { "off" };
        [Some(enabled), self.needs_no_password.then_some("nopass"), sanitizes].into_iter().flatten().collect()
    }

    pub(super) fn password_hashes(&self) -> &[Hash] {
        &self.passwords
    }

    /// The hashes in hexadecimal digits.
    pub(crate) fn passwords(&self) -> impl ExactSizeIterator<Item = String> {
        self.passwords.iter().map(hex::encode)
    }

    /// Without those of its roles.
    pub(crate) fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// The rules that turn a new user into this one.
    pub(crate) fn rules(&self, commands: &Commands, version: Version) -> Vec<u8> {
        let flags = self.flags(version).into_iter().map(|flag| flag.as_bytes().to_vec());
        let passwords = self.passwords().map(|digits| format!("#{digits}").into_bytes());
        let names: Vec<_> = self.roles.iter().map(|role| role.name()).collect();
        let roles = (!names.is_empty()).then(|| [ROLE_RULE, &names.join(&b',')].concat());
        flags.chain(passwords).chain([rules_of(&self.selectors, commands, version)]).chain(roles).collect::<Vec<_>>().join(&b' ')
    }
}

pub(super) fn hash(password: &[u8]) -> Hash {
    Sha256::digest(password).into()
}

fn parse_hash(digits: &[u8]) -> Result<Hash, RuleError> {
    let mut hash = Hash::default();
    let is_lower = !digits.iter().any(u8::is_ascii_uppercase);
    let decoded = hex::decode_to_slice(digits, &mut hash).ok().filter(|()| is_lower);
    decoded.map(|()| hash).ok_or(RuleError::BadHash)
}

/// Compares two hashes in constant time.
pub(crate) fn is_same(one: &Hash, other: &Hash) -> bool {
    std::hint::black_box(one.iter().zip(other).fold(0, |difference, (one, other)| difference | (one ^ other))) == 0
}
