//! JSON documents in a packed form, and JSONPath as Redis has it. The crate knows no keys, clients or commands.
//!
//! | to | use | in |
//! |---|---|---|
//! | make a document | [`Document::parse`], [`Document::from_cbor`] | `parse`, `parts`, `cbor`, `build` |
//! | read it | [`Node`], [`View`], [`Writer`] | `node`, `write`, `slices` |
//! | find nodes, and compute with them | [`Path`], [`Query`] | `path/` |
//! | change it | [`Document::edit`], [`Editor`] | `edit`, `editor`, `revert`, `paged` |
//!
//! `document`, `packed`, `names` and `number` describe the form in memory. `docs/design/json.md` gives the reasons.

mod build;
mod cbor;
mod document;
mod edit;
mod editor;
mod error;
mod escape;
mod limits;
mod memory;
mod names;
mod node;
mod number;
mod packed;
mod paged;
mod parse;
mod parts;
mod path;
mod revert;
mod slices;
mod sums;
mod write;

pub use document::Document;
pub use edit::{Edit, Location};
pub use editor::Editor;
pub use error::Error;
pub use escape::write_string;
pub use limits::{Budget, Limits};
pub use node::{Array, Node, Object, View};
pub use number::{Number, Precision};
pub use path::{Matches, Nodes, Path, Query, Selection, Target};
pub use revert::Revert;
pub use slices::BuildStep;
pub use write::{Layout, Writer, write_list};

#[cfg(test)]
mod tests;
