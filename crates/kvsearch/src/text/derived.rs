//! Stems (Snowball) and sounds (Double Metaphone) of words.

use crate::schema::Language;
use frostem::{Algorithm, Stemmer};
use rphonetic::{DoubleMetaphone, Encoder};
use std::borrow::Cow;

/// A longer word has neither stem nor sound. The stemmers copy the word at each step.
const WORD_BYTES_MAX: usize = 128;

/// A shorter word of a document is not stemmed, as in Redis.
pub const STEMMED_BYTES_MIN: usize = 4;
/// A shorter word of a document has no sound, as in Redis.
pub const PHONETIC_BYTES_MIN: usize = 3;

/// A term that is derived from a word. Its first byte is a control character, which no word has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Derived {
    Stem = 1,
    Sound,
    SynonymGroup,
}

impl Derived {
    /// All words sort from here on, and all derived terms before.
    pub const FIRST_WORD: &[u8] = b" ";

    pub fn term(self, text: &[u8]) -> Vec<u8> {
        [&[self as u8], text].concat()
    }

    /// Any term as Redis shows it.
    pub fn shown(term: &[u8]) -> String {
        let sign = match Derived::of(term) {
            Some(Derived::Stem) => "+",
            Some(Derived::Sound) => "<",
            Some(Derived::SynonymGroup) => "~",
            None => "",
        };
        format!("{sign}{}", String::from_utf8_lossy(&term[sign.len()..]))
    }

    pub fn of(term: &[u8]) -> Option<Derived> {
        [Derived::Stem, Derived::Sound, Derived::SynonymGroup].into_iter().find(|&kind| term.first() == Some(&(kind as u8)))
    }
}

/// The stem of a word in lower case; often the word itself.
pub fn stem(word: &[u8], language: Language) -> Cow<'_, [u8]> {
    kvguard::injection_point(kvguard::Work::Word);
    let algorithm = match language {
        Language::Arabic => Algorithm::Arabic,
        // Snowball has no algorithm for these.
        Language::Chinese | Language::Tagalog => return Cow::Borrowed(word),
        Language::Danish => Algorithm::Danish,
        // Snowball 3 gave the name "Dutch" to another algorithm.
        Language::Dutch => Algorithm::DutchPorter,
        Language::English => Algorithm::English,
        Language::Finnish => Algorithm::Finnish,
        Language::French => Algorithm::French,
        Language::German => Algorithm::German,
        Language::Greek => Algorithm::Greek,
        Language::Hungarian => Algorithm::Hungarian,
        // Redis stems Malay with this algorithm too.
        Language::Indonesian | Language::Malay => Algorithm::Indonesian,
        Language::Italian => Algorithm::Italian,
        Language::Norwegian => Algorithm::Norwegian,
        Language::Portuguese => Algorithm::Portuguese,
        Language::Romanian => Algorithm::Romanian,
        Language::Russian => Algorithm::Russian,
        Language::Spanish => Algorithm::Spanish,
        Language::Swedish => Algorithm::Swedish,
        Language::Tamil => Algorithm::Tamil,
        Language::Turkish => Algorithm::Turkish,
    };
    let text = str::from_utf8(word).ok().filter(|_| word.len() <= WORD_BYTES_MAX);
    match text.map(|text| Stemmer::new(algorithm).stem(text)) {
        Some(Cow::Owned(stem)) if !stem.is_empty() => Cow::Owned(stem.into_bytes()),
        _ => Cow::Borrowed(word),
    }
}

/// The primary Double Metaphone code of the word's ASCII letters.
pub fn sound(word: &[u8]) -> Option<Vec<u8>> {
    if word.len() > WORD_BYTES_MAX {
        return None;
    }
    let letters: String = word.iter().copied().filter(u8::is_ascii_alphabetic).map(char::from).collect();
    Some(DoubleMetaphone::default().encode(&letters).into_bytes()).filter(|code| !code.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use Language::*;
    use proptest::prelude::*;

    const LANGUAGES: [Language; 19] = [
        Arabic, Danish, Dutch, English, Finnish, French, German, Greek, Hungarian, Indonesian, Italian, Norwegian, Portuguese,
        Romanian, Russian, Spanish, Swedish, Tamil, Turkish,
    ];

    #[test]
    fn only_words_up_to_the_limit_have_stems_and_sounds() {
        let word = "ab".repeat(WORD_BYTES_MAX / 2 - 1) + "ed";
        assert_eq!(stem(word.as_bytes(), Language::English).len(), WORD_BYTES_MAX - 2);
        assert!(sound(word.as_bytes()).is_some());
        let word = format!("a{word}");
        assert_eq!(stem(word.as_bytes(), Language::English), word.as_bytes());
        assert_eq!(sound(word.as_bytes()), None);
    }

    /// Regression: the stemmer panicked at the Greek word.
    #[test]
    fn words_have_the_stems_of_snowball() {
        for (language, word, want) in [(Greek, "αντίθετε", "ανετ"), (Dutch, "lichamelijke", "licham"), (Malay, "membaca", "baca")]
        {
            assert_eq!(String::from_utf8_lossy(&stem(word.as_bytes(), language)), want);
        }
    }

    proptest! {
        #[test]
        fn no_word_stops_a_stemmer(word in "[a-z]{1,7}|[a-zà-ÿışğ']{1,9}|[ά-ώ]{1,9}|[а-я]{1,9}|[ء-ْ]{1,9}|[அ-்]{1,9}|\\PC{1,6}") {
            sound(word.as_bytes());
            for language in LANGUAGES {
                assert!(!stem(word.as_bytes(), language).is_empty());
            }
        }
    }
}
