//! Brings back libraries of functions.

use crate::Trouble;
use crate::copy::Copier;
use crate::report::quoted;
use crate::scratch::Scratch;
use crate::tally::Deed;
use crate::target::first_error;
use kvops::client::Value;
use std::collections::BTreeMap;

const LIST: [&str; 3] = ["FUNCTION", "LIST", "WITHCODE"];

/// The code by the library's name.
pub(crate) type Libraries = BTreeMap<Vec<u8>, Vec<u8>>;

pub(crate) async fn of(node: &mut Scratch) -> Result<Libraries, Trouble> {
    Ok(libraries(&node.ask(&LIST).await?))
}

fn libraries(reply: &Value) -> Libraries {
    let text = |library: &Value, name| Some(library.field(name)?.bytes().to_vec());
    reply.items().iter().filter_map(|library| text(library, "library_name").zip(text(library, "library_code"))).collect()
}

/// Loads the libraries into each primary. `mistaken`: code that may be replaced, because a mistake has loaded it.
pub(crate) async fn copy(copier: &mut Copier<'_>, wanted: &Libraries, mistaken: &Libraries) -> Result<(), Trouble> {
    for primary in copier.target.primaries().iter().filter(|_| !wanted.is_empty()) {
        let live = libraries(&copier.target.call(primary, &LIST).await?);
        for (library, code) in wanted.iter().filter(|(library, code)| live.get(*library) != Some(code)) {
            let name = format!("library {}", quoted(library));
            let mut words: Vec<&[u8]> = vec![b"FUNCTION", b"LOAD", code];
            if let Some(other) = live.get(library) {
                if !copier.replaces && mistaken.get(library) != Some(other) {
                    copier.tally.conflict(&name, "it has other code now");
                    continue;
                }
                words.insert(2, b"REPLACE");
            }
            let reply = if copier.tally.is_dry { Value::Nil } else { copier.target.call(primary, &words).await? };
            match first_error(&[reply])? {
                Some(why) => copier.tally.refused(&name, &why),
                None => copier.tally.did(Deed::Define, &name),
            }
        }
    }
    Ok(())
}
