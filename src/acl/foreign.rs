//! Commands that Redis, Valkey or the modules shipped with them have, and that a node or a Sentinel may lack.
//!
//! A rule about one of them changes no permission here. It is kept as it was given, so that a file of users loads, and still means
//! the same when it goes back. Any other unknown name is a typing error.

/// A common beginning, and the rest of each name.
const COMMANDS: &[(&str, &str)] = &[
    ("v", "add card dim emb getattr info ismember links randmember range rem setattr sim"),
    (
        "json.",
        "arrappend arrindex arrinsert arrlen arrpop arrtrim clear debug del forget get merge mget mset numincrby nummultby \
         numpowby objkeys objlen resp set strappend strlen toggle type",
    ),
    ("bf.", "add card debug exists info insert load loadchunk madd mexists reserve scandump"),
    ("cf.", "add addnx compact count debug del exists info insert insertnx loadchunk mexists reserve scandump"),
    ("cl.", "throttle"),
    ("cms.", "incrby info initbydim initbyprob merge query"),
    ("topk.", "add count incrby info list query reserve"),
    ("tdigest.", "add byrank byrevrank cdf create info max merge min quantile rank reset revrank trimmed_mean"),
    (
        "ts.",
        "add alter create createrule decrby del deleterule get incrby info madd mget mrange mrevrange nrange nrevrange \
         queryindex querylabels range read revrange",
    ),
    ("timeseries.", "clusterset refreshcluster"),
    (
        "ft.",
        "_aliasaddifnx _aliasdelifx _alterifnx _createifnx _debug _dropifx _dropindexifx _list add aggregate aliasadd aliasdel \
         aliasupdate alter config create cursor del dictadd dictdel dictdump drop dropindex explain explaincli get hybrid info \
         mget profile search spellcheck sugadd sugdel sugget suglen synadd syndump synupdate tagvals",
    ),
    ("config|", "info"),
    ("_ft.", "config debug"),
    ("search.", "clusterinfo clusterrefresh clusterset"),
    ("sentinel|", "get-primary-addr-by-name is-primary-down-by-addr primaries primary"),
    // A data node lacks these, but its embedded Sentinel has the same users, and a scrape of its metrics needs them.
    ("sentinel|", "ckquorum masters replicas sentinels"),
];

/// `name` is in lower case. Any subcommand or first argument of a listed command counts.
pub(crate) fn is_command(name: &[u8]) -> bool {
    let is_known = |name: &[u8]| {
        COMMANDS.iter().any(|(start, rests)| name.strip_prefix(start.as_bytes()).is_some_and(|rest| is_listed(rests, rest)))
    };
    let bar = name.iter().position(|&byte| byte == b'|').filter(|bar| bar + 1 < name.len());
    is_known(name) || bar.is_some_and(|bar| is_known(&name[..bar]))
}

fn is_listed(list: &str, name: &[u8]) -> bool {
    list.split(' ').any(|known| known.as_bytes() == name)
}
