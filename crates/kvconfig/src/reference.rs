//! Generates the tables of directives in `docs/configuration.md`, and the chart's list of them, and tests that both are current.
//!
//! Names, defaults, bounds and flags come from `table.rs`; the sections and the meanings from `meanings.txt`. The text above the
//! page's marker is written by hand.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::directive::{Effect, RunTime, Unit};
use super::load::{DECLARATIONS, RETIRED};
use super::table::{Config, DIRECTIVES, Directive};
use super::values::with_memory_unit;

const MEANINGS: &str = include_str!("meanings.txt");
const MARKER: &str =
    "<!-- The rest of this page is generated from crates/kvconfig/src/table.rs and crates/kvconfig/src/meanings.txt. -->\n";
const REGENERATE: &str = "KVCORE_REGENERATE=1 cargo test -p kvconfig reference";

/// A line of `meanings.txt` that describes a directive.
struct Meaning {
    name: &'static str,
    /// The form of the value. `None`: the directive's row tells it.
    syntax: Option<&'static str>,
    text: &'static str,
}

/// The sections of `meanings.txt`, each with its title.
fn sections() -> Vec<(&'static str, Vec<Meaning>)> {
    let mut sections = Vec::new();
    for line in MEANINGS.lines().filter(|line| !line.is_empty() && !line.starts_with("//")) {
        if let Some(title) = line.strip_prefix("# ") {
            sections.push((title, Vec::new()));
            continue;
        }
        let (head, text) = line.split_once(": ").unwrap_or_else(|| panic!("meanings.txt: no `name: meaning` in {line:?}"));
        let (name, syntax) = head.split_once(' ').map_or((head, None), |(name, syntax)| (name, Some(syntax)));
        sections.last_mut().expect("meanings.txt begins with a title").1.push(Meaning { name, syntax, text });
    }
    sections
}

/// The part of the page below the marker.
fn tables() -> String {
    let mut page = String::from("\n## Directives\n");
    for (title, meanings) in sections() {
        page += &format!("\n### {title}\n\n| directive | default | values | `CONFIG SET` | meaning |\n|---|---|---|---|---|\n");
        for meaning in meanings {
            let directive = Directive::find(meaning.name.as_bytes()).expect("meanings.txt names only directives");
            page += &row(directive, meaning.syntax, meaning.text);
        }
    }
    page += "\n## Accepted without effect\n\nThe node checks and shows these directives, but does not act on them. \
             The log names each one that is not at its default.\n\n\
             | directive | default | values | `CONFIG SET` | why it has no effect |\n|---|---|---|---|---|\n";
    for directive in DIRECTIVES {
        if let Effect::Accepted(why) = directive.spec.effect {
            page += &row(directive, None, why);
        }
    }
    page
}

fn row(directive: &Directive, syntax: Option<&str>, text: &str) -> String {
    let spec = &directive.spec;
    let own = if spec.is_own { " †" } else { "" };
    let aliases: String = [spec.alias, spec.later_name].into_iter().flatten().map(|name| format!(", `{name}`")).collect();
    let values = syntax.map_or_else(|| values(directive), |syntax| format!("`{syntax}`"));
    let run_time = match spec.run_time {
        RunTime::Modifiable => "yes",
        RunTime::Immutable => "no",
        RunTime::Protected => "protected",
    };
    format!("| `{}`{aliases}{own} | {} | {values} | {run_time} | {text} |\n", directive.name, default(directive))
}

fn default(directive: &Directive) -> String {
    // The only default that depends on the process.
    if directive.name == "dir" {
        return "the current directory".to_owned();
    }
    let text = String::from_utf8(directive.text(&Config::default())).expect("defaults are text");
    match (directive.spec.unit, text.parse()) {
        _ if text.is_empty() => "empty".to_owned(),
        (Unit::Memory, Ok(bytes)) => format!("`{}`", size(bytes)),
        _ => format!("`{text}`"),
    }
}

fn values(directive: &Directive) -> String {
    let (spec, config) = (&directive.spec, Config::default());
    let choices = directive.choices(&config);
    if !choices.is_empty() {
        return choices.iter().map(|choice| format!("`{choice}`")).collect::<Vec<_>>().join(", ");
    }
    let (min, max) = (spec.min, spec.max);
    match spec.unit {
        Unit::Plain if max == 0 => "text".to_owned(),
        Unit::Plain => format!("{} to {}", bound(min), bound(max)),
        Unit::Octal => format!("octal, {min:o} to {max:o}"),
        Unit::Memory => format!("size, {} to {}", size(min as u64), bound(max)),
        Unit::MemoryOrPercent => "size, or 0% to 100%".to_owned(),
    }
}

/// A bound; the limits of integer types are written as powers of two.
fn bound(number: i128) -> String {
    match number {
        _ if number == i128::from(i32::MIN) => "-2^31".to_owned(),
        _ if number >= i128::from(i32::MAX) && (number + 1).count_ones() == 1 => format!("2^{}-1", number.count_ones()),
        _ => number.to_string(),
    }
}

fn size(bytes: u64) -> String {
    String::from_utf8(with_memory_unit(bytes)).expect("digits and a unit")
}

/// The chart's `directives.txt`: each name with the form of its value, and the bounds of a number.
fn list_for_the_chart() -> String {
    let mut list = format!("# The directives that `config` may have, and their values. Generated by: {REGENERATE}\n");
    for directive in DIRECTIVES {
        let (spec, choices) = (&directive.spec, directive.choices(&Config::default()));
        let form = match spec.unit {
            _ if spec.several_words => "words".to_owned(),
            _ if !choices.is_empty() => format!("choice {}", choices.join(" ")),
            Unit::Plain if spec.max > 0 => format!("number {} {}", spec.min, spec.max),
            Unit::Memory => "size".to_owned(),
            Unit::Plain | Unit::Octal | Unit::MemoryOrPercent => "word".to_owned(),
        };
        list.extend(directive.all_names().map(|name| format!("{name} {form}\n")));
    }
    list.extend(RETIRED.iter().map(|name| format!("{name} word\n")));
    list.extend(DECLARATIONS.iter().map(|name| format!("{name} words\n")));
    list
}

#[test]
fn the_chart_s_list_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../conf/kubernetes/directives.txt");
    if std::env::var_os("KVCORE_REGENERATE").is_some() {
        fs::write(&path, list_for_the_chart()).expect("the list is writable");
    }
    let list = fs::read_to_string(&path).expect("the list exists");
    assert!(list == list_for_the_chart(), "{} is out of date. Run: {REGENERATE}", path.display());
}

#[test]
fn every_honoured_directive_has_one_meaning() {
    let mut described = BTreeSet::new();
    for meaning in sections().iter().flat_map(|(_, meanings)| meanings) {
        assert!(described.insert(meaning.name), "{} stands twice in meanings.txt", meaning.name);
    }
    let honoured = DIRECTIVES.iter().filter(|directive| directive.spec.effect == Effect::Honoured);
    let honoured: BTreeSet<&str> = honoured.map(|directive| directive.name).collect();
    let missing: Vec<_> = honoured.difference(&described).collect();
    assert!(missing.is_empty(), "add a line to crates/kvconfig/src/meanings.txt for {missing:?}");
    let extra: Vec<_> = described.difference(&honoured).collect();
    assert!(extra.is_empty(), "crates/kvconfig/src/meanings.txt describes {extra:?}, which table.rs does not honour");
}

#[test]
fn the_page_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/configuration.md");
    let page = fs::read_to_string(&path).expect("the page exists");
    let (by_hand, generated) = page.split_once(MARKER).expect("the page has the marker");
    for name in DECLARATIONS {
        assert!(by_hand.contains(&format!("| `{name} ")), "docs/configuration.md has no row for `{name}`");
    }
    if std::env::var_os("KVCORE_REGENERATE").is_some() {
        fs::write(&path, [by_hand, MARKER, &tables()].concat()).expect("the page is writable");
    } else {
        assert!(generated == tables(), "docs/configuration.md is out of date. Run: {REGENERATE}");
    }
}
