//! The sections about the built-in modules: their list, and the search indexes.

use super::figures::Figures;
use super::lines;
use kvconfig::modules::{BUILT_IN, Module};
use std::collections::BTreeMap;

pub(crate) fn list(_f: &Figures, text: &mut String) {
    text.push_str("# Modules\r\n");
    for Module { name, version, .. } in BUILT_IN {
        lines!(text, "module" => format!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]"),);
    }
}

pub(crate) fn search(f: &Figures, text: &mut String) {
    let (mut indexes, mut all) = (BTreeMap::<&[u8], kvsearch::Figures>::new(), kvsearch::Figures::default());
    for part in f.cores.iter().flat_map(|core| &core.keyspace.indexes) {
        indexes.entry(&part.definition.name).or_default().add(&part.figures);
        all.add(&part.figures);
    }
    text.push_str("# Search\r\n");
    lines!(text,
        "search_number_of_indexes" => indexes.len(),
        "search_number_of_active_indexes_indexing" => indexes.values().filter(|index| index.is_backfilling).count(),
        "search_total_num_docs_in_indexes" => all.documents,
        "search_used_memory_indexes" => all.bytes,
        "search_used_memory_vector_index" => all.vector_bytes,
        "search_errors_indexing_failures" => all.failures.count,
    );
    for (at, (name, index)) in indexes.iter().enumerate() {
        let (name, indexed, failures) = (percent_encoded(name), index.progress(), index.failures.count);
        let kvsearch::Figures { documents, bytes, .. } = index;
        text.push_str(&format!(
            "search_index{at}:name={name},documents={documents},bytes={bytes},indexed={indexed:.4},failures={failures}\r\n"
        ));
    }
}

fn percent_encoded(name: &[u8]) -> String {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"%,=".contains(&byte);
    name.iter().map(|&byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }).collect()
}
