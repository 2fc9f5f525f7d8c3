//! Search indexes and the FT.* commands. Time is an argument, and the node moves the work between the cores.

mod aggregate;
pub mod arguments;
mod budget;
pub mod catalog;
pub mod command;
mod commands;
pub mod cursors;
mod expression;
pub mod index;
pub mod indexes;
mod lookup;
mod number;
pub mod schema;
pub mod settings;
#[cfg(test)]
mod testing;
mod text;
pub mod vector;

pub use catalog::{Catalog, IndexId};
pub use commands::commands;
pub use cursors::Cursors;
pub use indexes::Indexes;
pub use settings::Settings;
