//! The languages of documents and queries.

use kvshard::Error;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Language {
    Arabic,
    Chinese,
    Danish,
    Dutch,
    English,
    Finnish,
    French,
    German,
    Greek,
    Hungarian,
    Indonesian,
    Italian,
    Malay,
    Norwegian,
    Portuguese,
    Romanian,
    Russian,
    Spanish,
    Swedish,
    Tagalog,
    Tamil,
    Turkish,
}

/// In the order of the enum.
const NAMES: [(Language, &str); 22] = [
    (Language::Arabic, "arabic"),
    (Language::Chinese, "chinese"),
    (Language::Danish, "danish"),
    (Language::Dutch, "dutch"),
    (Language::English, "english"),
    (Language::Finnish, "finnish"),
    (Language::French, "french"),
    (Language::German, "german"),
    (Language::Greek, "greek"),
    (Language::Hungarian, "hungarian"),
    (Language::Indonesian, "indonesian"),
    (Language::Italian, "italian"),
    (Language::Malay, "malay"),
    (Language::Norwegian, "norwegian"),
    (Language::Portuguese, "portuguese"),
    (Language::Romanian, "romanian"),
    (Language::Russian, "russian"),
    (Language::Spanish, "spanish"),
    (Language::Swedish, "swedish"),
    (Language::Tagalog, "tagalog"),
    (Language::Tamil, "tamil"),
    (Language::Turkish, "turkish"),
];

/// The further languages of Redis.
const UNSUPPORTED: [&str; 9] = ["armenian", "basque", "catalan", "hindi", "irish", "lithuanian", "nepali", "serbian", "yiddish"];

impl Language {
    /// Finds a language, without regard to case.
    pub fn named(name: &[u8]) -> Option<Language> {
        NAMES.iter().find(|(_, known)| name.eq_ignore_ascii_case(known.as_bytes())).map(|(language, _)| *language)
    }

    /// Reads the argument of LANGUAGE. `unknown` is the command's error for a language that Redis lacks too.
    pub fn parse(name: &[u8], unknown: Error) -> Result<Language, Error> {
        if UNSUPPORTED.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes())) {
            return Err(Error::repeating("LANGUAGE ", name, " is not supported"));
        }
        Language::named(name).ok_or(unknown)
    }

    pub fn name(self) -> &'static str {
        NAMES[self as usize].1
    }
}
