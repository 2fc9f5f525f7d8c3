//! The first line of a script, `#!lua name=library flags=no-writes,allow-stale`: which engine runs it, and what it promises.

use crate::functions::{BAD_NAME, is_name};

/// What a script promises or demands. See <https://redis.io/docs/latest/develop/interact/programmability/lua-api/#script_flags>.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ScriptFlags(u8);

impl ScriptFlags {
    pub const NO_WRITES: ScriptFlags = ScriptFlags(1);
    pub const ALLOW_OOM: ScriptFlags = ScriptFlags(2);
    pub const ALLOW_STALE: ScriptFlags = ScriptFlags(4);
    pub const NO_CLUSTER: ScriptFlags = ScriptFlags(8);
    pub const ALLOW_CROSS_SLOT_KEYS: ScriptFlags = ScriptFlags(16);
    /// The script has no shebang: it may do what scripts could do before there were flags.
    pub const COMPATIBLE: ScriptFlags = ScriptFlags(32);

    /// The flags that a script can name, in the order in which FUNCTION LIST tells them.
    pub const NAMED: [(&'static str, ScriptFlags); 5] = [
        ("no-writes", ScriptFlags::NO_WRITES),
        ("allow-oom", ScriptFlags::ALLOW_OOM),
        ("allow-stale", ScriptFlags::ALLOW_STALE),
        ("no-cluster", ScriptFlags::NO_CLUSTER),
        ("allow-cross-slot-keys", ScriptFlags::ALLOW_CROSS_SLOT_KEYS),
    ];

    /// Whether any of `flags` is set.
    pub fn has(self, flags: ScriptFlags) -> bool {
        self.0 & flags.0 != 0
    }

    pub fn with(self, flag: ScriptFlags) -> ScriptFlags {
        ScriptFlags(self.0 | flag.0)
    }

    pub fn by_name(name: &[u8]) -> Option<ScriptFlags> {
        ScriptFlags::NAMED.iter().find(|(known, _)| known.as_bytes() == name).map(|&(_, flag)| flag)
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        ScriptFlags::NAMED.into_iter().filter(move |(_, flag)| self.has(*flag)).map(|(name, _)| name)
    }
}

/// A script's parsed first line, and where the code begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shebang {
    pub flags: ScriptFlags,
    /// The name of a function library; `None` if the line gives none.
    pub name: Option<String>,
    /// Length of the line without its newline, which is kept so that line numbers in errors match the full text. 0: there is no
    /// shebang.
    pub len: usize,
}

impl Shebang {
    /// Parses the shebang of an EVAL script; errors use Redis's wording. Without a shebang the script is
    /// [`ScriptFlags::COMPATIBLE`].
    pub fn of_script(text: &[u8]) -> Result<Shebang, String> {
        if !text.starts_with(b"#!") {
            return Ok(Shebang { flags: ScriptFlags::COMPATIBLE, name: None, len: 0 });
        }
        let (words, len) = words(text).ok_or("Invalid script shebang")?;
        let engine = words.first().ok_or("Invalid engine in script shebang")?;
        if engine != "#!lua" {
            return Err(format!("Unexpected engine in script shebang: {engine}"));
        }
        let mut flags = ScriptFlags::default();
        for option in &words[1..] {
            let Some(names) = option.strip_prefix("flags=") else { return Err(format!("Unknown lua shebang option: {option}")) };
            for name in names.split(',').filter(|_| !names.is_empty()) {
                let flag = ScriptFlags::by_name(name.as_bytes());
                flags = flags.with(flag.ok_or_else(|| format!("Unexpected flag in script shebang: {name}"))?);
            }
        }
        Ok(Shebang { flags, name: None, len })
    }

    /// Parses the shebang of a function library, which is required and must give a name.
    pub fn of_library(text: &[u8]) -> Result<Shebang, String> {
        if !text.starts_with(b"#!") {
            return Err("Missing library metadata".into());
        }
        let (words, len) = words(text).ok_or("Invalid library metadata")?;
        let engine = words.first().and_then(|word| word.strip_prefix("#!")).ok_or("Invalid library metadata")?;
        let mut name = None;
        for option in words.iter().skip(1) {
            match option.split_at_checked(5) {
                Some((key, value)) if key.eq_ignore_ascii_case("name=") && name.is_none() => name = Some(value.to_owned()),
                Some((key, _)) if key.eq_ignore_ascii_case("name=") => {
                    return Err("Invalid metadata value, name argument was given multiple times".into());
                }
                _ => return Err(format!("Invalid metadata value given: {option}")),
            }
        }
        let name = name.ok_or("Library name was not given")?;
        if !is_name(name.as_bytes()) {
            return Err(BAD_NAME.into());
        }
        if !engine.eq_ignore_ascii_case("lua") {
            return Err(format!("Engine '{engine}' not found"));
        }
        Ok(Shebang { flags: ScriptFlags::default(), name: Some(name), len })
    }
}

/// The words of the first line, and its length; no words if a quote is not closed. `None`: the text has no other line.
fn words(text: &[u8]) -> Option<(Vec<String>, usize)> {
    let len = memchr::memchr(b'\n', text)?;
    let words = kvshard::words::split(&text[..len]).unwrap_or_default();
    Some((words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect(), len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_read_from_the_first_line() {
        let of = |text: &str| Shebang::of_script(text.as_bytes());
        assert_eq!(of("return 1"), Ok(Shebang { flags: ScriptFlags::COMPATIBLE, name: None, len: 0 }));
        let both = of("#!lua flags=no-writes,allow-stale\nreturn 1").expect("a fine script");
        assert_eq!((both.flags.names().collect::<Vec<_>>(), both.len), (vec!["no-writes", "allow-stale"], 33));
        for (text, error) in [
            ("#!lua", "Invalid script shebang"),
            ("#!not-lua\nreturn 1", "Unexpected engine in script shebang: #!not-lua"),
            ("#!lua flags=nothing\nreturn 1", "Unexpected flag in script shebang: nothing"),
            ("#!lua name=x\nreturn 1", "Unknown lua shebang option: name=x"),
        ] {
            assert_eq!(of(text), Err(error.to_owned()), "{text}");
        }
    }

    #[test]
    fn a_library_has_a_name() {
        let of = |text: &str| Shebang::of_library(text.as_bytes()).map(|shebang| shebang.name.unwrap_or_default());
        for text in ["#!lua name=some_lib\n", "#!lua name=\"some_lib\"\n"] {
            assert_eq!(of(text), Ok("some_lib".to_owned()), "{text}");
        }
        for (text, error) in [
            ("return 1", "Missing library metadata"),
            ("#!lua name=x", "Invalid library metadata"),
            ("#!lua \"name=x\n", "Invalid library metadata"),
            ("#!lua\n", "Library name was not given"),
            ("#!lua name=a name=b\n", "Invalid metadata value, name argument was given multiple times"),
            (
                "#!lua name=a-b\n",
                "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
            ),
            ("#!perl name=a\n", "Engine 'perl' not found"),
            ("#!lua name=a x\n", "Invalid metadata value given: x"),
        ] {
            assert_eq!(of(text), Err(error.to_owned()), "{text}");
        }
    }
}
