//! Any bytes as the index definitions of a file, and as an expression: no panic, and what is loaded can be written.
//!
//! The first byte is the version of the encoding.
//! `cargo +nightly fuzz run search_catalog`
#![no_main]

use kvsearch::Catalog;
use kvsearch::schema::Filter;
use kvshard::codec::rdb::module::ModuleAux;
use kvshard::types::RdbId;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Some((&version, rest)) = data.split_first() else { return };
    let id = RdbId::Module { name: b"ft_index0", written: version.into(), read: &[] }.module_id().expect("a module's id");
    let mut catalog = Catalog::default();
    if catalog.load_aux(&ModuleAux { id, when: ModuleAux::BEFORE_KEYS, fields: rest.into() }).is_ok() {
        assert_eq!(catalog.encode_aux().is_empty(), catalog.rewrite().is_empty());
    }
    drop(Filter::parse(rest));
});
