//! Chooses the arguments of a command that an audit line shows: only the arguments that the command's definition explains.
//!
//! These are keywords, the names of directives, and the command's subjects, such as a user or an index. A subject is the client's
//! text. It is shown only if the command has accepted it, because a refused word may be a misplaced password. Any other argument
//! appears as `?`.

use super::scope::words_of_name;
use kvconfig::Directive;
use kvshard::command::{Arg, ArgFlags, ArgKind};
use kvshard::{Args, Spec};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

const SHOWN_MAX: usize = 32;
const BYTES_MAX: usize = 64;

/// The arguments that say what a command is about, by their names in its definition.
const SUBJECTS: &[&str] = &[
    "username",
    "rolename",
    "rule",
    "host",
    "ip",
    "port",
    "ip:port",
    "client-id",
    "node-id",
    "slot",
    "start-slot",
    "end-slot",
    "index",
    "index1",
    "index2",
    "alias",
    "library-name",
    "timeout",
];
/// The name of an argument that names a directive.
const DIRECTIVE: &str = "parameter";
/// The ACL rules that give or take a password, or its hash, begin with one of these.
const PASSWORD_RULES: &[u8] = b"><#!";

/// The characters that could end a field or a line, or make text pass for another field.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'\'').add(b'\\').add(b'=').add(b'%');

pub(super) struct Arguments {
    words: Vec<Word>,
    left_out: usize,
}

enum Word {
    /// A word in the spelling of the definition or of the table of directives.
    Known(&'static str),
    /// The client's text, encoded.
    Subject(String),
    /// With the rule's first character.
    Password(char),
    Hidden,
}

impl Arguments {
    pub(super) fn of(spec: &Spec, args: Args<'_>) -> Arguments {
        let first = words_of_name(spec).min(args.len());
        let end = args.len().min(first + SHOWN_MAX);
        let mut positions = Vec::new();
        list_positions(spec.args, &mut positions);
        let mut positions = positions.into_iter();
        // The argument that the last keyword has announced.
        let mut announced: Option<&Arg> = None;
        let mut words = Vec::new();
        for text in args.slice(first, end).iter() {
            let expected = announced.take().map(|arg| arg.name).or_else(|| positions.next());
            let keyword = find_keyword(spec.args, text).filter(|_| expected.is_none());
            announced = keyword.filter(|arg| matches!(arg.kind, ArgKind::String | ArgKind::Integer));
            words.push(keyword.and_then(|arg| arg.token).map_or_else(|| Word::of(expected, text), Word::Known));
        }
        Arguments { words, left_out: args.len() - end }
    }

    /// Each argument with a space before it.
    pub(super) fn text(&self, shows_subjects: bool) -> String {
        let mut text = String::new();
        for word in &self.words {
            text.push(' ');
            match word {
                Word::Known(known) => text.push_str(known),
                Word::Subject(subject) if shows_subjects => text.push_str(subject),
                Word::Password(sign) if shows_subjects => text.extend([*sign, '?']),
                _ => text.push('?'),
            }
        }
        if self.left_out > 0 { format!("{text} ({} more)", self.left_out) } else { text }
    }
}

impl Word {
    /// `name`: the argument's name in the definition; `None` if that is not certain.
    fn of(name: Option<&str>, text: &[u8]) -> Word {
        match (name, text.first()) {
            (Some(DIRECTIVE), _) => Directive::find(text).map_or(Word::Hidden, |directive| Word::Known(directive.name)),
            (Some(name), _) if !SUBJECTS.contains(&name) => Word::Hidden,
            (Some(_), Some(sign)) if PASSWORD_RULES.contains(sign) => Word::Password(char::from(*sign)),
            (Some(_), Some(_)) => Word::Subject(cut(text, BYTES_MAX, encode)),
            _ => Word::Hidden,
        }
    }
}

/// Lists the names of the arguments that have fixed positions. If two forms have two words each, the first form counts. False:
/// the positions of further arguments are not certain.
fn list_positions(args: &[Arg], names: &mut Vec<&'static str>) -> bool {
    for arg in args {
        let start = names.len();
        let is_certain = match arg.kind {
            _ if arg.token.is_some() => false,
            ArgKind::Block(inner) => list_positions(inner, names),
            ArgKind::OneOf([first, second]) if is_pair(first) && is_pair(second) => list_positions(&[*first], names),
            ArgKind::OneOf(_) => false,
            _ => {
                names.push(arg.name);
                true
            }
        };
        if is_certain && arg.flags.has(ArgFlags::MULTIPLE) && names.len() > start {
            while names.len() < SHOWN_MAX {
                names.extend_from_within(start..);
            }
        }
        if !is_certain || arg.flags.any(ArgFlags::MULTIPLE | ArgFlags::OPTIONAL) {
            return false;
        }
    }
    true
}

/// As both forms of REPLICAOF are.
fn is_pair(arg: &Arg) -> bool {
    matches!(arg.kind, ArgKind::Block([_, _]))
}

fn find_keyword<'a>(args: &'a [Arg], text: &[u8]) -> Option<&'a Arg> {
    args.iter().find_map(|arg| match arg.kind {
        _ if arg.token.is_some_and(|token| token.as_bytes().eq_ignore_ascii_case(text)) => Some(arg),
        ArgKind::OneOf(inner) | ArgKind::Block(inner) => find_keyword(inner, text),
        _ => None,
    })
}

pub(super) fn encode(text: &[u8]) -> String {
    percent_encode(text, ENCODED).to_string()
}

/// The encoded beginning of a text, with dots if there is more.
pub(super) fn cut(text: &[u8], bytes_max: usize, encode: fn(&[u8]) -> String) -> String {
    encode(&text[..text.len().min(bytes_max)]) + if text.len() > bytes_max { "..." } else { "" }
}
