//! The modules whose commands are built in. Clients look for their names and versions.

pub struct Module {
    pub name: &'static str,
    pub version: i64,
    /// What the names of its commands begin with.
    pub prefixes: &'static [&'static str],
    /// The files that `loadmodule` may name for it, in Redis's and Valkey's packages.
    files: &'static [&'static str],
}

/// The release of Redis's modules that the commands follow, 8.8.0, as MODULE LIST writes it.
const VERSION: i64 = 80_800;

pub const BUILT_IN: &[Module] = &[
    Module { name: "ReJSON", version: VERSION, prefixes: &["json."], files: &["rejson.so", "librejson.so", "libjson.so"] },
    Module { name: "search", version: VERSION, prefixes: &["ft.", "_ft."], files: &["redisearch.so", "libsearch.so"] },
    Module { name: "bf", version: VERSION, prefixes: &["bf.", "cf.", "cms.", "topk.", "tdigest."], files: &["redisbloom.so"] },
    Module { name: "timeseries", version: 81_000, prefixes: &["ts.", "_ts."], files: &["redistimeseries.so"] },
    Module { name: "vectorset", version: 1, prefixes: &["v"], files: &["vset.so"] },
    Module { name: "redis-cell", version: 1, prefixes: &["cl."], files: &["libredis_cell.so"] },
];

pub fn by_name(name: &[u8]) -> Option<&'static Module> {
    BUILT_IN.iter().find(|module| module.name.as_bytes() == name)
}

pub fn by_path(path: &[u8]) -> Option<&'static Module> {
    let file = path.rsplit(|&byte| byte == b'/').next()?;
    BUILT_IN.iter().find(|module| module.files.iter().any(|known| known.as_bytes() == file))
}
