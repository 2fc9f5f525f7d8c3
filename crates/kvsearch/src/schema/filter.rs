//! The FILTER of FT.CREATE: an expression that a key must satisfy to be indexed.

use super::field::FIELDS_MAX;
use crate::expression::{self, Expression, Value, Work};
use kvshard::{Error, Version};

#[derive(Clone, Debug)]
pub struct Filter {
    pub text: Box<[u8]>,
    /// The name of each column that the expression reads.
    properties: Vec<Box<[u8]>>,
    expression: Expression,
}

impl Filter {
    pub fn parse(text: &[u8]) -> Result<Filter, Error> {
        let mut properties: Vec<Box<[u8]>> = Vec::new();
        // The documents of an index do not depend on a setting.
        let mut expression = expression::parse(text, Version::BASE, &mut |name| match properties
            .iter()
            .position(|known| **known == *name)
        {
            Some(column) => Ok(column),
            None if properties.len() == FIELDS_MAX => Err(Error::Owned(format!("FILTER is limited to {FIELDS_MAX} properties"))),
            None => {
                properties.push(name.into());
                Ok(properties.len() - 1)
            }
        })?;
        expression.allow_missing_operands();
        Ok(Filter { text: text.into(), properties, expression })
    }

    /// `load` gives the value of a property; null counts as missing. A key for which the expression fails is not accepted.
    pub(crate) fn accepts(&self, key: &[u8], load: &impl Fn(&[u8]) -> Option<Value>) -> bool {
        let value = |name: &[u8]| match name {
            b"__key" => Value::text(key),
            _ => load(name).filter(|value| *value != Value::Null).unwrap_or_default(),
        };
        let row: Vec<Value> = self.properties.iter().map(|name| value(name)).collect();
        self.expression.evaluate(&row, &mut Work::default()).is_ok_and(|value| value.is_true())
    }
}
