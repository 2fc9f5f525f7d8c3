//! Random documents and queries, and what they mean. Shares no code with the index.

use crate::testing::Node;
use kvshard::random::Random;

/// A hash has at most one text and one number. JSON has arrays.
#[derive(Clone, Debug)]
pub(crate) struct Document {
    /// Tells the states of a key apart.
    pub revision: usize,
    /// The values of the fields `t` and `u`, as words.
    pub texts: [Vec<Vec<String>>; 2],
    pub tags: Vec<String>,
    pub numbers: Vec<usize>,
    /// On the equator.
    pub longitude: usize,
    pub vector: usize,
}

#[derive(Clone, Debug)]
pub(crate) enum Clause {
    /// The field, or 2 for any; and a pattern with `*`.
    Word(usize, String),
    Fuzzy(String),
    /// Two different words in `t`, with the slop and whether they are in order.
    Near([String; 2], usize, bool),
    Tags(Vec<String>),
    NoTags,
    /// The minimum is exclusive.
    Range(usize, usize),
    /// A longitude, and the radius in degrees less a half.
    Circle(usize, usize),
    /// The radius around the vector 0.
    Ball(usize),
    Not(Box<Clause>),
    Optional(Box<Clause>),
    And(Vec<Clause>),
    Or(Vec<Clause>),
}

pub(crate) struct Dice(pub Random);

impl Dice {
    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0.below(end as u64) as usize
    }

    fn list<T>(&mut self, least: usize, most: usize, mut make: impl FnMut(&mut Dice) -> T) -> Vec<T> {
        (0..least + self.below(most + 1 - least)).map(|_| make(self)).collect()
    }

    /// The short words are frequent and the long ones rare, so terms come and go. None has a stem.
    fn word(&mut self) -> String {
        self.list(2, 5, |dice| ['b', 'c', 'd'][dice.below(3)]).into_iter().collect()
    }

    fn pattern(&mut self) -> String {
        let [before, after] = [(); 2].map(|()| if self.below(4) == 0 { "*" } else { "" });
        format!("{before}{}{after}", self.word())
    }

    pub(crate) fn document(&mut self, revision: usize, is_json: bool) -> Document {
        let most = if is_json { 3 } else { 1 };
        Document {
            revision,
            texts: [(); 2].map(|()| self.list(0, most, |dice| dice.list(1, 8, Dice::word))),
            tags: self.list(0, 6, Dice::word),
            numbers: self.list(0, most, |dice| dice.below(30)),
            longitude: self.below(30),
            vector: self.below(30),
        }
    }

    pub(crate) fn clause(&mut self, depth: usize) -> Clause {
        match self.below(if depth == 0 { 9 } else { 20 }) {
            0 | 1 => Clause::Word(self.below(3), self.pattern()),
            2 => Clause::Fuzzy(self.word()),
            3 => Clause::Near(['b', 'c'].map(|first| format!("{first}{}", &self.word()[..1])), self.below(3), self.below(2) == 0),
            4 => Clause::Tags(self.list(1, 3, Dice::pattern)),
            5 => Clause::NoTags,
            6 => Clause::Range(self.below(15), 14 + self.below(15)),
            7 => Clause::Circle(self.below(30), self.below(15)),
            8 => Clause::Ball(self.below(600)),
            9 | 10 => Clause::Not(Box::new(self.clause(depth - 1))),
            11 => Clause::Optional(Box::new(self.clause(depth - 1))),
            12 if depth == 1 => Clause::Or(self.list(16, 40, |dice| Clause::And(dice.list(3, 3, |dice| dice.clause(0))))),
            13 if depth == 1 => Clause::And(self.list(16, 40, |dice| match dice.below(8) {
                0 => Clause::Not(Box::new(Clause::Word(0, dice.word()))),
                _ => Clause::Optional(Box::new(dice.clause(0))),
            })),
            12..16 => Clause::And(self.list(2, 3, |dice| dice.clause(depth - 1))),
            _ => Clause::Or(self.list(2, 3, |dice| dice.clause(depth - 1))),
        }
    }
}

pub(crate) fn create_index(node: &mut Node, is_json: bool) {
    let vector = "v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
    let fields = ["t TEXT", "u TEXT WEIGHT 2", "g TAG INDEXMISSING", "n NUMERIC", "l GEO", "r NUMERIC", vector];
    let schema = fields.map(|field| if is_json { format!("$.{} AS {field}", &field[..1]) } else { field.into() }).join(" ");
    node.check(&[(&format!("FT.CREATE i ON {} SCHEMA {schema}", if is_json { "JSON" } else { "HASH" }), "OK")]);
}

impl Document {
    /// Updates the key in place, and removes its expiry.
    pub(crate) fn write(&self, node: &mut Node, key: &str, is_json: bool) {
        let Document { revision, tags, numbers, longitude, vector, .. } = self;
        let [t, u] = self.texts.each_ref().map(|values| values.iter().map(|words| words.join(" ")).collect::<Vec<_>>());
        if is_json {
            let tags = if tags.is_empty() { String::new() } else { format!(r#""g":{tags:?},"#) };
            let text =
                format!(r#"{{"t":{t:?},"u":{u:?},{tags}"n":{numbers:?},"l":"{longitude},0","r":{revision},"v":[{vector}]}}"#);
            node.check(&[(&format!("JSON.SET {key} $ '{text}'"), "OK")]);
        } else {
            let blob = (*vector as f32).to_le_bytes().map(|byte| format!("\\x{byte:02x}")).concat();
            node.run(&format!("HSET {key} r {revision} l {longitude},0 v \"{blob}\" t '{}' u '{}'", t.concat(), u.concat()));
            for (name, value) in [("g", tags.join(", ")), ("n", numbers.iter().map(usize::to_string).collect())] {
                node.run(&if value.is_empty() { format!("HDEL {key} {name}") } else { format!("HSET {key} {name} '{value}'") });
            }
        }
        node.run(&format!("PERSIST {key}"));
    }

    fn words(&self, field: usize) -> impl Iterator<Item = &String> {
        self.texts[if field == 2 { 0..2 } else { field..field + 1 }].iter().flatten().flatten()
    }
}

impl Clause {
    pub(crate) fn text(&self) -> String {
        let join = |parts: &[Clause], by| format!("({})", parts.iter().map(Clause::text).collect::<Vec<_>>().join(by));
        match self {
            Clause::Word(field, pattern) => format!("{}{pattern}", ["@t:", "@u:", ""][*field]),
            Clause::Fuzzy(word) => format!("%{word}%"),
            Clause::Near([a, b], 0, true) => format!("@t:\"{a} {b}\""),
            Clause::Near([a, b], slop, in_order) => format!("@t:({a} {b})=>{{$slop:{slop};$inorder:{in_order}}}"),
            Clause::Tags(tags) => format!("@g:{{{}}}", tags.join("|")),
            Clause::NoTags => "ismissing(@g)".into(),
            Clause::Range(min, max) => format!("@n:[({min} {max}]"),
            Clause::Circle(longitude, degrees) => format!("@l:[{longitude} 0 {} km]", degrees * 111 + 55),
            Clause::Ball(radius) => format!("@v:[VECTOR_RANGE {radius} $v]"),
            Clause::Not(inner) => format!("-{}", inner.text()),
            Clause::Optional(inner) => format!("~{}", inner.text()),
            Clause::And(parts) => join(parts, " "),
            Clause::Or(parts) => join(parts, "|"),
        }
    }

    pub(crate) fn matches(&self, document: &Document) -> bool {
        let glob = |pattern: &str, word: &str| kvshard::glob::matches(pattern.as_bytes(), word.as_bytes(), false);
        match self {
            Clause::Word(field, pattern) => document.words(*field).any(|word| glob(pattern, word)),
            Clause::Fuzzy(wanted) => document.words(2).any(|word| {
                let same = word.bytes().zip(wanted.bytes()).take_while(|(a, b)| a == b).count();
                [(1, 0), (0, 1), (1, 1)].iter().any(|(a, b)| word.get(same + a..) == wanted.get(same + b..))
            }),
            Clause::Near([a, b], slop, in_order) => document.texts[0].iter().any(|words| {
                let follows = |a, b| {
                    (0..words.len()).any(|at| &words[at] == a && words[at + 1..].iter().take(slop + 1).any(|word| word == b))
                };
                follows(a, b) || (!in_order && follows(b, a))
            }),
            Clause::Tags(patterns) => patterns.iter().any(|pattern| document.tags.iter().any(|tag| glob(pattern, tag))),
            Clause::NoTags => document.tags.is_empty(),
            Clause::Range(min, max) => document.numbers.iter().any(|number| min < number && number <= max),
            Clause::Circle(longitude, degrees) => document.longitude.abs_diff(*longitude) <= *degrees,
            Clause::Ball(radius) => document.vector.pow(2) <= *radius,
            Clause::Not(inner) => !inner.matches(document),
            Clause::Optional(_) => true,
            Clause::And(parts) => parts.iter().all(|part| part.matches(document)),
            Clause::Or(parts) => parts.iter().any(|part| part.matches(document)),
        }
    }
}
