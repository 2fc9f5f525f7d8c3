//! The results of FT.SEARCH: each shard keeps its best matches, and the client's core merges them into a page.
//!
//! A shard with few rows loads their fields at once, so a small page needs no further round. A large or late page is chosen first,
//! and only its documents are loaded. If a write takes one of them off the page in between, the query runs again and loads at once.

mod best;
mod fields;
mod highlight;
mod page;
mod request;

pub(crate) use page::search;
pub(crate) use request::SearchRequest;
