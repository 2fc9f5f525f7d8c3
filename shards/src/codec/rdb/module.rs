//! A module's auxiliary data: what a file holds of a module apart from keys.
//!
//! ```text
//! f7   id   02 when   tagged fields   00
//! ```

use super::{CodecError, MODULE_VERSION_BITS, Reader, module_field, module_name};
use std::borrow::Cow;

/// One record of auxiliary data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ModuleAux<'a> {
    /// The name of one of the module's types, and the version of its encoding.
    pub id: u64,
    /// [`ModuleAux::BEFORE_KEYS`] or [`ModuleAux::AFTER_KEYS`].
    pub when: u64,
    /// The tagged fields, without the final 0.
    pub fields: Cow<'a, [u8]>,
}

impl<'a> ModuleAux<'a> {
    pub const BEFORE_KEYS: u64 = 1;
    pub const AFTER_KEYS: u64 = 2;

    /// Reads a record of which `reader` holds all but the opcode.
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        let id = reader.length()?;
        if reader.length()? != module_field::UNSIGNED {
            return Err(CodecError::Damaged("bad when_opcode"));
        }
        let when = reader.length()?;
        Ok(ModuleAux { id, when, fields: reader.bytes(reader.remaining().saturating_sub(1))?.into() })
    }

    pub fn name(&self) -> String {
        module_name(self.id)
    }

    pub fn version(&self) -> u16 {
        (self.id & ((1 << MODULE_VERSION_BITS) - 1)) as u16
    }

    pub fn into_owned(self) -> ModuleAux<'static> {
        ModuleAux { id: self.id, when: self.when, fields: self.fields.into_owned().into() }
    }
}
