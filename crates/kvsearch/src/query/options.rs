//! The options of a command that change what its query matches, or how it is scored.

use crate::arguments::Arguments;
use crate::schema::Language;
use crate::settings::Settings;
use kvshard::Error;
use std::collections::BTreeMap;

const TANH_FACTOR_MAX: usize = 10_000;

#[derive(Clone, Default)]
pub struct Options {
    pub dialect: u8,
    pub scorer: Scorer,
    /// Without it all scores are 0.
    pub is_scored: bool,
    pub(super) tanh_factor: usize,
    pub(super) is_verbatim: bool,
    pub(super) keeps_stop_words: bool,
    pub(super) expander: Expander,
    pub(super) slop: Option<u32>,
    pub(super) is_in_order: bool,
    pub(super) language: Option<Language>,
    pub(super) in_fields: Vec<Vec<u8>>,
    pub(super) in_keys: Option<Vec<Vec<u8>>>,
    pub(super) payload: Vec<u8>,
    /// FT.SEARCH's FILTER: field, minimum and maximum.
    pub numeric_filters: Vec<[Vec<u8>; 3]>,
    /// FT.SEARCH's GEOFILTER: field, longitude, latitude, radius and unit.
    pub geo_filters: Vec<[Vec<u8>; 5]>,
    parameters: BTreeMap<Vec<u8>, Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Scorer {
    #[default]
    Bm25Std,
    Bm25StdNorm,
    Bm25StdTanh,
    Bm25,
    TfIdf,
    TfIdfDocNorm,
    DisMax,
    DocScore,
    Hamming,
}

/// Which terms a word stands for besides itself.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Expander {
    #[default]
    All,
    Stems,
    Sounds,
    Synonyms,
}

impl Options {
    pub fn new(settings: &Settings) -> Options {
        Options { dialect: settings.default_dialect, tanh_factor: 4, ..Options::default() }
    }

    /// Takes the next option if it is one of these, and returns whether it was.
    pub fn read(&mut self, args: &mut Arguments<'_>) -> Result<bool, Error> {
        if args.accept("DIALECT") {
            args.peek().ok_or(Error::Text("Need an argument for DIALECT"))?;
            let dialect = args.unsigned().ok().filter(|dialect| (1..=4).contains(dialect));
            self.dialect = dialect.ok_or(Error::Text("DIALECT requires a non negative integer >=1 and <= 4"))? as u8;
        } else if args.accept("PARAMS") {
            self.read_parameters(args)?;
        } else if args.accept("VERBATIM") {
            self.is_verbatim = true;
        } else if args.accept("NOSTOPWORDS") {
            self.keeps_stop_words = true;
        } else if args.accept("SLOP") {
            self.slop = u32::try_from(args.integer().map_err(|bad| bad.of("SLOP"))?).ok();
        } else if args.accept("INORDER") {
            self.is_in_order = true;
        } else if args.accept("LANGUAGE") {
            self.language =
                Some(Language::parse(args.word().map_err(|bad| bad.of("LANGUAGE"))?, Error::Text("No such language"))?);
        } else if args.accept("SCORER") {
            self.scorer = Scorer::parse(args.word().map_err(|bad| bad.of("SCORER"))?)?;
        } else if args.accept("BM25STD_TANH_FACTOR") {
            let factor = args.unsigned().ok().filter(|factor| (1..=TANH_FACTOR_MAX).contains(factor));
            self.tanh_factor = factor
                .ok_or_else(|| Error::Owned(format!("BM25STD_TANH_FACTOR must be between 1 and {TANH_FACTOR_MAX} inclusive")))?;
        } else if args.accept("INFIELDS") {
            self.in_fields = args.counted().map_err(|bad| bad.of("INFIELDS"))?.iter().map(Vec::from).collect();
        } else if args.accept("INKEYS") {
            self.in_keys = Some(args.counted().map_err(|bad| bad.of("INKEYS"))?.iter().map(Vec::from).collect());
        } else if args.accept("PAYLOAD") {
            self.payload = args.word().map_err(|bad| bad.of("PAYLOAD"))?.to_vec();
        } else if args.accept("EXPANDER") {
            self.expander = match args.word().map_err(|bad| bad.of("EXPANDER"))? {
                b"DEFAULT" => Expander::All,
                b"SBSTEM" => Expander::Stems,
                b"PHONETIC" => Expander::Sounds,
                b"SYNONYM" => Expander::Synonyms,
                other => return Err(Error::repeating("No such expander ", other, "")),
            };
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    pub fn parameter(&self, name: &[u8]) -> Option<&[u8]> {
        self.parameters.get(name).map(Vec::as_slice)
    }

    pub fn set_parameter(&mut self, name: &[u8], value: &[u8]) {
        self.parameters.insert(name.to_vec(), value.to_vec());
    }

    fn read_parameters(&mut self, args: &mut Arguments<'_>) -> Result<(), Error> {
        let pairs = args.counted().map_err(|bad| bad.of("PARAMS"))?;
        if !self.parameters.is_empty() {
            return Err(Error::Text("Multiple PARAMS are not allowed. Parameters can be defined only once"));
        }
        if pairs.is_empty() || pairs.len() % 2 == 1 {
            return Err(Error::Text("Parameters must be specified in PARAM VALUE pairs"));
        }
        for at in (0..pairs.len()).step_by(2) {
            if self.parameter(pairs.at(at)).is_some() {
                return Err(Error::repeating("Duplicate parameter `", pairs.at(at), "`"));
            }
            self.set_parameter(pairs.at(at), pairs.at(at + 1));
        }
        Ok(())
    }
}

impl Scorer {
    pub fn parse(name: &[u8]) -> Result<Scorer, Error> {
        Ok(match name {
            b"BM25STD" => Scorer::Bm25Std,
            b"BM25STD.NORM" => Scorer::Bm25StdNorm,
            b"BM25STD.TANH" => Scorer::Bm25StdTanh,
            b"BM25" => Scorer::Bm25,
            b"TFIDF" => Scorer::TfIdf,
            b"TFIDF.DOCNORM" => Scorer::TfIdfDocNorm,
            b"DISMAX" => Scorer::DisMax,
            b"DOCSCORE" => Scorer::DocScore,
            b"HAMMING" => Scorer::Hamming,
            _ => return Err(Error::repeating("No such scorer ", name, "")),
        })
    }
}
