//! Redis 8's JSON documents. The crate [`kvjson`] has the data structure and the paths; here are the commands, and in `codec` the
//! document's side of [`DataType`](super::DataType).
//!
//! With JSONPath a command answers for each match, with a null where the value has another type. With a legacy path it answers for
//! one match, or fails. All writing commands are replicated as they were sent.

mod arrays;
mod change;
mod codec;
mod delete;
mod get;
mod inspect;
mod reading;
mod replies;
mod scalars;
mod set;
mod syntax;

use super::{Description, Examples, Identity, RdbId};
use crate::codec::rdb::RDB_VERSION;
use crate::keyspace::Value;
use crate::settings::NotifyFlags;
use kvjson::{Document, Node};

pub static IDENTITY: Identity = Identity {
    name: "ReJSON-RL",
    group: "module",
    acl_category: Some("json"),
    event_class: NotifyFlags::MODULE,
    // Redis 8.8 writes version 4 and reads 3, the only one that its older releases and valkey-json share.
    rdb_id: RdbId::Module { name: b"ReJSON-RL", written: 3, read: &[0, 3, 4] },
    rdb_version: RDB_VERSION,
    requirement: "a JSON document, which needs Redis 8 or a JSON module",
    digest_number: 5,
};

pub static JSON: Description = Description {
    identity: &IDENTITY,
    decode: codec::decode,
    commands: &[
        &arrays::ARRAPPEND,
        &arrays::ARRINSERT,
        &arrays::ARRPOP,
        &arrays::ARRTRIM,
        &delete::CLEAR,
        &delete::DEL,
        &delete::FORGET,
        &get::GET,
        &get::MGET,
        &inspect::ARRINDEX,
        &inspect::ARRLEN,
        &inspect::DEBUG,
        &inspect::OBJKEYS,
        &inspect::OBJLEN,
        &inspect::RESP,
        &inspect::STRLEN,
        &inspect::TYPE,
        &scalars::NUMINCRBY,
        &scalars::NUMMULTBY,
        &scalars::NUMPOWBY,
        &scalars::STRAPPEND,
        &scalars::TOGGLE,
        &set::MERGE,
        &set::MSET,
        &set::SET,
    ],
    // Names of one letter are never shared, so the sizes of these documents do not depend on what the process has seen.
    examples: Examples {
        build: &[
            r#"JSON.SET key $ {"a":[1,-2.5,null],"b":[],"n":3,"o":{"s":"x\n","t":true}}"#,
            "JSON.SET key $.f [0.1,7] FPHA FP16",
        ],
        large: None,
        grow: r#"JSON.ARRAPPEND key $.a i ["AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"]"#,
        modify: &[
            r#"JSON.SET key $ {"a":[],"b":[1],"o":{}} NX"#,
            "JSON.SET key $.o.n v",
            "JSON.MSET key $.n n key .o.m v",
            r#"JSON.MERGE key $.o {"s":"y","t":false,"m":null}"#,
            "JSON.DEL key $.b[?(@>20)]",
            "JSON.FORGET key $.o.s",
            "JSON.CLEAR key $.o",
            "JSON.NUMINCRBY key $..n v",
            "JSON.NUMMULTBY key .n n",
            "JSON.NUMPOWBY key $.n 2",
            "JSON.TOGGLE key $.o.*",
            r#"JSON.STRAPPEND key $.o.s "\"z\"""#,
            "JSON.ARRAPPEND key $.b v v",
            "JSON.ARRINSERT key $.a n v",
            "JSON.ARRPOP key $.a n",
            "JSON.ARRTRIM key $.b 1 n",
        ],
        read: &[
            "JSON.GET key",
            "JSON.MGET key key $.o",
            "JSON.RESP key $.o",
            "JSON.TYPE key $.*",
            "JSON.ARRINDEX key $.b v",
            "JSON.ARRLEN key .a",
            "JSON.OBJKEYS key",
            "JSON.OBJLEN key $.o",
            "JSON.STRLEN key $.o.s",
            "JSON.DEBUG MEMORY key $.o.t",
        ],
    },
};

/// The root of a key's document; `None` if the key has another type.
pub fn root(value: Value<'_>) -> Option<Node<'_>> {
    let Value::Extension(value) = value else { return None };
    value.downcast().map(Document::root)
}

#[cfg(test)]
mod tests;
