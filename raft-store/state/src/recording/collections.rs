//! The cases of each operation on a collection. Reads have cases too, because a transaction or a script logs
//! them, and replicas store their replies.

use super::{Cases, STEP_MS, batch, call, on};
use crate::collection::{CollectionCommand, CollectionReply};
use crate::command::BatchBuilder;
use crate::map::TtlMap;

/// The most elements that a hash, set or sorted set has in its compact form, in which their order differs.
const COMPACT_ELEMENTS_MAX: usize = 128;

/// The operations on one type of collection. Each is applied to a small collection, a large one and a missing
/// key.
struct Family {
    /// The operations that create the small collection, separated by `|`. The large one begins alike.
    small: &'static str,
    /// The operation that makes the collection large, and its arguments for each further element, in which
    /// `#` stands for a number.
    large: (&'static str, &'static str),
    /// The cases, separated by `|` or line breaks. Operations that are joined by `;` form one case, whose
    /// subject is the first of them. `<64>` and `<65>` stand for the longest element of the compact form, and
    /// a longer one.
    cases: &'static str,
}

/// The field `gone` expires before a case begins. The wall clock is then 1700000000010.
const HASH: Family = Family {
    small: "hset a 1 b two c 3.5 max 9223372036854775807 | hsetex 5000 always soon 4 \
            | hsetex 9000 always late 5 | hsetex 5 always gone 6",
    large: ("hset", "f# #"),
    cases: "
        hset a 9 new 8 soon 7 | hset a 1 | hset a | hmset a 9 new 8 | hsetnx a 9 | hsetnx gone 9
        hset long <64> | hset long <65>
        hdel a soon gone none f107 | hdel a b c max soon late
        hincrby soon -7 | hincrby new 2 | hincrby b 1 | hincrby max 1 | hincrby a x
        hincrbyfloat c 0.1 | hincrbyfloat soon 1e3 | hincrbyfloat b 1 | hincrbyfloat a inf
        hget a | hget gone | hmget a none soon f109 | hgetall | hkeys | hvals | hlen | hstrlen b
        hexists a | hexists gone | hrandfield | hrandfield 3 withvalues
        hrandfield -8 | hscan 0 5 | hscan x 5
        hexpire 7000 always a soon none | hexpire 7000 nx a soon | hexpire 7000 xx a soon
        hexpire 7000 gt a soon late | hexpire 7000 lt a soon late | hexpire 0 always a
        hexpire 4990 gt soon | hexpire 4990 lt soon | hexpire keep always a
        hexpire @1700000000011 always a | hexpire @1700000000010 always a
        hgetex 100 a none | hgetex persist soon | hgetex keep soon | hgetex @1700000000010 a a
        hsetex 100 always a 2 new 3 | hsetex keep fxx soon 2
        hsetex persist fxx soon 2 | hsetex 100 fnx a 2 new 3
        hsetex 100 fxx a 2 new 3 | hsetex @1700000000010 always a 2
        halign 100 | halign @1700000003000 | halign @1699999999000; hdeadlines soon late
        hpersist a soon none | hgetdel a a soon none | hdeadlines a soon gone late none",
};

const LIST: Family = Family {
    small: "rpush a b c b d b",
    large: ("rpush", "e#"),
    cases: "
        lpush x y | rpush x y | lpushx x y | rpushx x y | lpop | lpop 2 | lpop 0 | lpop 999 | lpop -1
        rpop | rpop 3 | lset 1 x | lset -1 x | lset 999 x | lrem 2 b | lrem -2 b | lrem 0 b | lrem 1 none
        ltrim 1 -2 | ltrim 0 -1 | ltrim 3 1 | linsert before b x | linsert after b x | linsert after none x
        linsert beside b x | llen | lindex 2 | lindex -1 | lindex 999
        lrange 0 -1 | lrange -3 999 | lrange 2 1
        lpos b | lpos b rank -1 count 2 | lpos b rank 2 count 0 maxlen 4 | lpos b rank 0",
};

const SET: Family = Family {
    small: "sadd c a 10 b 2",
    large: ("sadd", "m#"),
    cases: "
        sadd a x x | sadd a | srem a none m107 | srem a b c 2 10 | spop | spop 3 | spop 0 | spop 999 | spop -1
        sadd <64> | sadd <65>
        scard | sismember a | sismember none | smismember a none m109 | smembers
        srandmember | srandmember 2 | srandmember 999 | srandmember -8 | sscan 0 5 | sscan 0 0",
};

const SORTED_SET: Family = Family {
    small: "zadd 1 a 2 c 2 b 3.5 d -inf low inf top",
    large: ("zadd", "#.25 m#"),
    cases: "
        zadd 5 a 0 new 6 a | zadd 1 a | zadd nx 5 a 0 new | zadd xx ch 5 a 0 new | zadd gt ch 0 a 9 b 2 c
        zadd lt ch 0 a 9 b | zadd incr 0.1 d | zadd nx incr 1 a
        zadd incr -inf top | zadd nx xx 1 a | zadd x a
        zadd gt incr 0 a | zadd lt incr 0 a | zadd -0 zero | zadd 1 <64> | zadd 1 <65>
        zincrby 2.5 a | zincrby 1 new | zrem a none m107 | zremrangebyrank 1 -3 | zremrangebyrank 0 -1
        zremrangebyscore (1 3.5 | zremrangebyscore x 1 | zpopmin
        zpopmin 3 | zpopmax | zpopmax 3 | zpopmax 999
        zcard | zscore d | zscore none | zmscore a none top | zcount (1 +inf | zcount 2 (3.5
        zrank c | zrank c withscore | zrank none withscore | zrevrank c | zrevrank c withscore
        zrange 0 -1 withscores | zrange 1 2 rev | zrange +inf (1 byscore rev limit 1 2 | zrange 0 1 limit 0 1
        zrevrange 0 2 withscores
        zrangebyscore 1 (3.5 withscores limit 1 -1 | zrevrangebyscore 3.5 (1 limit 0 2
        zrandmember | zrandmember 3 withscores | zrandmember -8 | zscan 0 5",
};

/// Lexicographical ranges are defined only for members with one score.
const LEXICAL_SET: Family = Family {
    small: "zadd 0 c 0 a 0 b 0 d",
    large: ("zadd", "0 m#"),
    cases: "
        zremrangebylex (a [c | zremrangebylex a c | zlexcount [b + | zlexcount - (c | zrange [c - bylex rev
        zrangebylex (a + limit 1 2 | zrevrangebylex (d [a",
};

/// The cases return only rounded distances, because the last bit of a sine depends on the platform.
const POSITIONS: Family = Family {
    small: "zadd 3479099956230698 palermo 3479447370796909 catania 3663832405125283 paris",
    large: ("zadd", "3479#00000000 m#"),
    cases: "
        geodist palermo catania km | geodist palermo none | geodist palermo paris yards
        geohash palermo none | geopos catania none
        geosearch fromlonlat 15 37 byradius 200 km asc count 3 withdist withhash withcoord
        geosearch frommember palermo bybox 400 400 km desc count 2 | geosearch frommember none byradius 1 m
        geoquery georadius 15 37 200 km count 2 any
        geoquery georadiusbymember palermo 100 mi count 3 store to",
};

/// The group `g` has three pending entries, of which 2-0 is deleted. The group `h` has read one entry.
const STREAM: Family = Family {
    small: "xadd 1-1 a 1 | xadd 2-0 b 2 | xadd 2-1 c 3 d 4 | xadd 5-0 e 5 | xgroup create g 0 \
            | xgroup create h 0 | xreadgroup g ann > 3 0 | xreadgroup h bob > 1 0 | xdel 2-0",
    large: ("xadd", "5-* f #"),
    cases: "
        xadd * f v | xadd 5-* f v | xadd 9-9 f v | xadd 5-0 f v
        xadd 0-0 f v | xadd * f | xadd nomkstream * f v
        xadd maxlen 2 * f v | xadd delref minid ~ 3 limit 1 * f v | xdel 1-1 5-0 7-7 | xdel x
        xtrim maxlen 1 | xtrim minid 2-1 | xtrim maxlen 0 delref | xtrim maxlen 1 limit 1
        xtrim maxlen 0 acked; xack g 1-1; xack h 1-1; xtrim maxlen 0 acked
        xsetid 9-0 entriesadded 500 maxdeletedid 8-0 | xsetid 1-0 | xlen | xlast
        xrange - + | xrange (1-1 5 count 2 | xrevrange + - count 2 | xread 1-1 2 | xread + 0
        xdelex ids 2 1-1 7-7 | xdelex delref ids 1 1-1 | xdelex acked ids 2 1-1 5-0
        xackdel g ids 2 1-1 5-0 | xackdel g delref ids 1 1-1 | xackdel g acked ids 2 1-1 2-1
        xgroup create new $ mkstream | xgroup create g 0 | xgroup setid g $ | xgroup destroy g
        xgroup createconsumer g cat | xgroup createconsumer g ann | xgroup delconsumer g ann
        xreadgroup g cat > 2 0 | xreadgroup h bob > 2 1 | xreadgroup g ann 0 0 0 | xreadgroup none ann > 0 0
        xidle g ann > | xidle g ann 0 | xack g 1-1 2-0 5-0 | xack none 1-1
        xclaim g cat 10 1-1 2-0 5-0 | xclaim g cat 11 1-1 | xclaim g cat 0 1-1 time 1699999999000 justid
        xclaim g cat 0 5-0 force | xclaim g cat 0 5-0 force idle 500 retrycount 7 lastid 5-0
        xautoclaim g cat 10 0 | xautoclaim g cat 0 0 count 1 justid | xautoclaim g cat 11 0
        xpending g | xpending g idle 10 - + 2 ann | xpending none
        xinfo stream | xinfo stream full count 2 | xinfo groups | xinfo consumers g",
};

impl Family {
    fn populate(&self, cases: &mut Cases, family: &str) {
        for name in ["small", "large"] {
            for line in self.small.split('|').map(str::trim) {
                cases.populate(call(line).command.name, &format!("{name} {family}: {line}"), on(name, line));
            }
        }

        // All replicas must leave the compact form at the same element.
        let (operation, _) = self.large;
        for count in [COMPACT_ELEMENTS_MAX, COMPACT_ELEMENTS_MAX + 1] {
            cases.log(
                operation,
                &format!("{family} of {count}"),
                vec![(0, self.additions("missing", count))],
            );
        }

        let entry = (0, self.additions("large", COMPACT_ELEMENTS_MAX));
        cases.populated = cases.log(operation, &format!("populate large {family}"), vec![entry]);
    }

    /// Returns an entry that adds elements to a key. Each has its own command, because `xadd` adds only one.
    fn additions(&self, name: &str, count: usize) -> BatchBuilder {
        let (operation, element) = self.large;
        let mut builder = BatchBuilder::new();
        for number in 100..100 + count {
            builder.push(&on(name, &format!("{operation} {}", element.replace('#', &number.to_string()))));
        }
        builder
    }

    fn record(&self, cases: &mut Cases) {
        for case in self.cases.split(['|', '\n']).map(str::trim).filter(|case| !case.is_empty()) {
            let expanded = case.replace("<64>", &"x".repeat(64)).replace("<65>", &"x".repeat(65));
            let lines: Vec<&str> = expanded.split("; ").collect();
            let mut commands = Vec::new();
            for name in ["small", "missing", "large"] {
                commands.extend(lines.iter().map(|line| on(name, line)));
            }
            cases.log(call(lines[0]).command.name, case, vec![(STEP_MS, batch(&commands))]);
        }
    }
}

#[test]
fn each_collection_operation_matches_its_recording() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/recordings/collections.txt");
    let mut recording = Cases::at_each_version(path, |cases| {
        for (name, family) in [
            ("hash", HASH),
            ("list", LIST),
            ("set", SET),
            ("sorted set", SORTED_SET),
            ("lexical set", LEXICAL_SET),
            ("positions", POSITIONS),
            ("stream", STREAM),
        ] {
            cases.populated = TtlMap::owning_all().freeze();
            family.populate(cases, name);
            family.record(cases);
        }
    });

    recording.tags("CollectionReply", |input| CollectionReply::decode(input.take(1)?));
    for command in CollectionCommand::all() {
        recording.require(command.name);
    }
    recording.check();
}
