//! Additional commands on keys, by family, beyond those that all simulations draw from. Each simulation picks a few families, so
//! that their commands interact.
//!
//! Placeholders for keys and values are as in [`workload`](super::workload). Commands that pick random elements are asked for all of
//! them.

use kvshard::types::TYPES;

const STRINGS: &str = "DECR s; DECRBY s n; INCRBYFLOAT s 0.5; GETRANGE s 0 n; SUBSTR s n -1; SETRANGE s n v; SETEX k n v; DELIFEQ s v; DIGEST s;
    LCS s s LEN; SET k v NX GET; MSETEX 2 s v s v PX ms; MSETEX 2 s v k v KEEPTTL; GETBIT s n; BITPOS s 1; BITFIELD s INCRBY u4 n v;
    BITFIELD_RO s GET u4 n; BITOP NOT s s; BITOP DIFF s s s; BITOP ONE k s s; PFCOUNT p; INCREX s BYINT n UBOUND v SATURATE; INCREX s PX ms ENX;
    CL.THROTTLE s n 10 1; CL.THROTTLE k v v 1 n; SETBIT k 9000000 1; BITROAROP XOR s s key";

const KEYS: &str = "UNLINK k k; TOUCH k k; TTL k; EXPIRETIME k; EXPIREAT k n; KEYS *; RESTORE k 0 dump; RESTORE-ASKING k 0 dump REPLACE;
    FT.DEL INDEX k; MOVE k d REPLACE; BLESS SET k NO-EVICT;
    RPUSH l 1 2; SORT_RO l LIMIT 0 n; SORT l GET {t}* GET {u}*; SORT l BY nosort GET {u}* STORE k; SORT z DESC STORE l; FLUSHDB ASYNC";

const LISTS: &str = "LINDEX l n; LINSERT l BEFORE v v; LMPOP 2 l l LEFT COUNT 2; LPOS l v; LPUSHX l v; RPUSHX l v; LREM l 0 v; LSET l n v; LTRIM l 1 n;
    RPOPLPUSH l l; RPUSH l v v v; LMOVEM l l LEFT LEFT COUNT n OBO; LMOVEM l l RIGHT LEFT EXACTLY 2 BULK";

const SETS: &str =
    "SDIFF e e; SINTER e e; SUNION e e; SMEMBERS e; SMISMEMBER e v v; SPOP e 99999; SRANDMEMBER e 99999; SSCAN e 0 COUNT 99999;
    SADD e v word; SUNIONCARD 2 e e APPROX; SDIFFCARD 2 e e LIMIT n; SADDEX e PX ms MEMBERS 2 v v; SADDEX e MNX PXAT at MEMBERS 1 v;
    SADDEX e MEMBERS 2 v v; SADDEX e MXX KEEPTTL MEMBERS 1 v; SPEXPIRE e ms MEMBERS 2 v v; SPEXPIREAT e at LT MEMBERS 2 v v;
    SEXPIRE e n NX MEMBERS 1 v; SEXPIREAT e n MEMBERS 1 v; SPERSIST e MEMBERS 2 v v; STTL e MEMBERS 1 v; SPTTL e MEMBERS 2 v v;
    SEXPIRETIME e MEMBERS 1 v; SPEXPIRETIME e MEMBERS 1 v";

const SORTED_SETS: &str = "ZCOUNT z n v; ZDIFF 2 z z; ZDIFFSTORE z 2 z e; ZINTER 2 z z WITHSCORES; ZINTERCARD 2 z z; ZUNION 2 z e; ZMPOP 2 z z MAX;
    ZMSCORE z v v; ZPOPMAX z n; ZRANDMEMBER z 99999; ZLEXCOUNT z - +; ZRANGEBYLEX z - +; ZREVRANGEBYLEX z + -; ZREMRANGEBYLEX z - +;
    ZRANGEBYSCORE z n v; ZREVRANGEBYSCORE z v n; ZREMRANGEBYSCORE z n n; ZRANGESTORE z z 0 n; ZRANK z v; ZREVRANK z v; ZREVRANGE z 0 n; ZREM z v;
    ZREMRANGEBYRANK z n n; ZSCAN z 0 COUNT 99999; ZADD z GT CH n v n v; ZMOVE z z MIN; ZMOVE z z BYSCORE n v; ZMOVEMEMBER z z NX MEMBERS 2 v v";

const GEO: &str = "GEOADD z v v n; GEOADD z n n v; GEODIST z n n; GEOHASH z n; GEOPOS z n; GEORADIUS z v v 999 km STORE z; GEORADIUS_RO z v v 999 km;
    GEORADIUSBYMEMBER z n 999 km STOREDIST z; GEORADIUSBYMEMBER_RO z n 999 km; GEOSEARCH z FROMLONLAT v v BYBOX 999 999 km;
    GEOSEARCHSTORE z z FROMMEMBER n BYRADIUS 999 km; GEOSEARCHSTORE z z BYPOLYGON 3 0 0 30 0 0 30";

const HASHES: &str = "HEXISTS h n; HGETALL h; HKEYS h; HVALS h; HMGET h n n; HMSET h n v n v; HSETNX h n v; HSTRLEN h n; HINCRBYFLOAT h n 0.5;
    HRANDFIELD h 99999; HSCAN h 0 COUNT 99999; HGETDEL h FIELDS 2 n n; HSETEX h PX ms FIELDS 2 n v n v; HSETEX h FXX KEEPTTL FIELDS 1 n v;
    HSETEX h FNX PXAT at FIELDS 1 n v; HGETEX h PX ms FIELDS 2 n n; HGETEX h PERSIST FIELDS 1 n; HPEXPIRE h ms FIELDS 2 n n;
    HPEXPIREAT h at LT FIELDS 2 n n; HEXPIRE h n NX FIELDS 1 n; HEXPIREAT h n FIELDS 1 n; HPERSIST h FIELDS 2 n n; HTTL h FIELDS 1 n;
    HPTTL h FIELDS 2 n n; HEXPIRETIME h FIELDS 1 n; HPEXPIRETIME h FIELDS 1 n; HIMPORT PREPARE U n F; HIMPORT SET h U v v;
    HIMPORT SET h U v v; HIMPORT PREPARE U n G; HIMPORT DISCARD U";

const STREAMS: &str = "XADD x id v v; XADD x MAXLEN n * v v; XADD x NOMKSTREAM * v v; XDEL x id id; XDELEX x DELREF IDS 1 id; XREVRANGE x + - COUNT n;
    XTRIM x MINID id; XTRIM x MINID id ACKED; XSETID x id; XREAD COUNT n STREAMS x x 0 id; XGROUP CREATE x workers $ MKSTREAM;
    XGROUP CREATE x workers 0; XGROUP DESTROY x workers; XGROUP SETID x workers id; XGROUP CREATECONSUMER x workers third;
    XGROUP DELCONSUMER x workers me; XREADGROUP GROUP workers me STREAMS x x > >; XREADGROUP GROUP workers me NOACK STREAMS x >;
    XREADGROUP GROUP workers me COUNT n STREAMS x 0; XACK x workers id id; XACKDEL x workers IDS 1 id; XCLAIM x workers me 0 id FORCE JUSTID;
    XCFGSET x IDMP-MAXSIZE n; XIDMPRECORD x me n id; XNACK x workers FAIL IDS 1 id; XREAD MAXSIZE 60 STREAMS x x 0 0;
    XREADGROUP GROUP workers me MAXCOUNT 2 STREAMS x x > >";

const FAMILIES: [&str; 8] = [STRINGS, KEYS, LISTS, SETS, SORTED_SETS, GEO, HASHES, STREAMS];

/// The order within the replies of these commands depends on a node's keyed hash.
#[rustfmt::skip]
const UNORDERED: &[&str] = &[
    "KEYS", "SDIFF", "SINTER", "SUNION", "SMEMBERS", "SPOP", "SRANDMEMBER", "SSCAN", "ZRANDMEMBER", "ZSCAN", "HGETALL", "HKEYS", "HVALS",
    "HRANDFIELD", "HSCAN", "SCAN",
];

/// The commands of each family. An extension type's examples are a family too.
pub(crate) fn all() -> Vec<Vec<&'static str>> {
    let classic = FAMILIES.iter().map(|family| family.split(';').map(str::trim).collect());
    classic.chain(TYPES.iter().map(|description| description.examples.lines().collect())).collect()
}

pub(crate) fn is_unordered(name: &[u8]) -> bool {
    UNORDERED.iter().any(|known| known.as_bytes() == name)
}
