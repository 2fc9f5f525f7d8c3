//! The modules of Redis whose commands are built in. Clients look for their names and versions.

pub struct Module {
    pub name: &'static str,
    /// What the names of its commands begin with.
    pub prefixes: &'static [&'static str],
    /// The files that `loadmodule` may name for it, in Redis's and Valkey's packages.
    files: &'static [&'static str],
}

/// The release of Redis's modules that the commands follow, 8.8.0, as MODULE LIST writes it.
pub const VERSION: i64 = 80_800;

pub const BUILT_IN: &[Module] = &[
    Module { name: "ReJSON", prefixes: &["json."], files: &["rejson.so", "librejson.so", "libjson.so"] },
    Module { name: "search", prefixes: &["ft.", "_ft."], files: &["redisearch.so", "libsearch.so"] },
];

pub fn by_name(name: &[u8]) -> Option<&'static Module> {
    BUILT_IN.iter().find(|module| module.name.as_bytes() == name)
}

pub fn by_path(path: &[u8]) -> Option<&'static Module> {
    let file = path.rsplit(|&byte| byte == b'/').next()?;
    BUILT_IN.iter().find(|module| module.files.iter().any(|known| known.as_bytes() == file))
}
