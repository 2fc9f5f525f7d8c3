//! Search indexes and the FT.* commands. Time is an argument, and the node moves the work between the cores.

mod aggregate;
pub mod arguments;
mod budget;
pub mod catalog;
pub mod cluster;
pub mod command;
mod commands;
pub mod cursors;
pub mod document;
mod expression;
pub mod index;
pub mod indexes;
mod lookup;
mod matching;
pub mod memory;
mod number;
pub mod query;
mod results;
pub mod schema;
mod series;
pub mod settings;
pub mod shape;
#[cfg(test)]
mod testing;
pub mod text;
mod unread;
pub mod vector;
pub mod wire;

pub use catalog::{Catalog, IndexId};
pub use commands::commands;
pub use cursors::Cursors;
pub use index::Figures;
pub use indexes::Indexes;
pub use schema::Definition;
pub use settings::Settings;
