//! Permissions for databases, as Valkey has them: `alldbs`, `resetdbs`, `db=1,3`.

use super::rules::RuleError;
use kvshard::command::{AclCategory, Databases, KeyAccess};
use kvshard::number::parse_i64;
use kvshard::{Args, Spec};

/// The databases of a limited selector, in ascending order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct DatabaseSet(Box<[u32]>);

/// Where a command runs.
#[derive(Clone, Copy)]
pub(crate) struct Selected {
    /// The client's database.
    pub db: u32,
    /// How many databases the node has.
    pub count: u32,
}

impl Selected {
    /// The database that an argument names. `None`: there is none, so the command will fail by itself.
    pub(crate) fn named(self, word: &[u8]) -> Option<u32> {
        parse_i64(word).and_then(|number| u32::try_from(number).ok()).filter(|&db| db < self.count)
    }
}

impl DatabaseSet {
    /// Reads what follows `db=`.
    pub(crate) fn parse(list: &[u8]) -> Result<DatabaseSet, RuleError> {
        let number = |word: &[u8]| {
            let number: i64 = std::str::from_utf8(word).ok().and_then(|word| word.parse().ok()).ok_or(RuleError::Syntax)?;
            i32::try_from(number).ok().and_then(|number| u32::try_from(number).ok()).ok_or(RuleError::DatabaseOutOfRange)
        };
        let mut numbers = list.split(|&byte| byte == b',').map(number).collect::<Result<Vec<u32>, _>>()?;
        numbers.sort_unstable();
        numbers.dedup();
        Ok(DatabaseSet(numbers.into()))
    }

    /// The rule `db=…`. `None`: the set is empty.
    pub(crate) fn rule(&self) -> Option<String> {
        let numbers: Vec<String> = self.0.iter().map(u32::to_string).collect();
        (!numbers.is_empty()).then(|| format!("db={}", numbers.join(",")))
    }

    pub(crate) fn has(&self, db: u32) -> bool {
        self.0.binary_search(&db).is_ok()
    }

    /// The position of an argument that names a database outside of the set; 0 if the command uses one without naming it.
    pub(crate) fn refused(&self, spec: &Spec, args: Args<'_>, selected: Selected) -> Option<usize> {
        let is_refused = |at: &usize| selected.named(args.at(*at)).is_some_and(|db| !self.has(db));
        let own = (!self.has(selected.db)).then_some(0);
        match spec.databases {
            Databases::Selected => own.filter(|_| is_about_data(spec)),
            Databases::AlsoAt(at) => Some(at).filter(is_refused).or(own),
            Databases::AlsoAfter { token, from } => {
                (from + 1..args.len()).filter(|at| args.is(at - 1, token)).find(is_refused).or(own)
            }
            Databases::Named | Databases::Selects => (1..args.len()).find(is_refused),
            Databases::All => (!(0..selected.count).all(|db| self.has(db))).then_some(0),
        }
    }
}

fn is_about_data(spec: &Spec) -> bool {
    spec.acl_categories().any(AclCategory::KEYSPACE.with(AclCategory::READ).with(AclCategory::WRITE))
        || spec.keys.iter().any(|key| !key.access.has(KeyAccess::NOT_KEY))
}
