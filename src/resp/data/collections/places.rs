//! Places on Earth: members of sorted sets whose scores are positions. The older commands are made of `GEOSEARCH`.

use bytes::Bytes;
use raft_store::collection::GeoPosition;

use super::super::super::plan::{Context, Plan, StepsPlan};
use super::super::super::value::Value;
use super::super::args::{Planned, at_least, is, rejected, syntax};
use super::super::spec::{DataCommand, GROW, KeyPositions, READ, Spec};
use super::sorted_together::replace;
use super::{on_one, plan, strings};

const SEARCH: &str = "O(N + log M) for N places in and near the area, and M in all";

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("geo", "geoadd", -5, GROW, KeyPositions::ONE)
        .docs("3.2.0", "O(log N) for each place", "Add places, or move them.")
        .planned_by(geoadd),
    on_one("geo", "geodist", -4, READ, ["3.2.0", "O(1)", "How far two places are from each other."]),
    on_one(
        "geo",
        "geohash",
        -2,
        READ,
        ["3.2.0", "O(1) for each place", "The names of places at geohash.org."],
    ),
    on_one(
        "geo",
        "geopos",
        -2,
        READ,
        ["3.2.0", "O(1) for each place", "The longitudes and latitudes of places."],
    ),
    on_one("geo", "geosearch", -7, READ, ["6.2.0", SEARCH, "The places in a circle or a box."]),
    Spec::new("geo", "geosearchstore", -8, GROW, KeyPositions::TWO)
        .docs("6.2.0", SEARCH, "Keep the places in a circle or a box in another sorted set.")
        .planned_by(geosearchstore),
    Spec::new("geo", "georadius", -6, GROW, KeyPositions::ONE)
        .docs("3.2.0", SEARCH, "The places around a position.")
        .planned_by(|context, args| around(context, args, Around::Position, true)),
    Spec::new("geo", "georadius_ro", -6, READ, KeyPositions::ONE)
        .docs("3.2.10", SEARCH, "The places around a position.")
        .planned_by(|context, args| around(context, args, Around::Position, false)),
    Spec::new("geo", "georadiusbymember", -5, GROW, KeyPositions::ONE)
        .docs("3.2.0", SEARCH, "The places around another place.")
        .planned_by(|context, args| around(context, args, Around::Member, true)),
    Spec::new("geo", "georadiusbymember_ro", -5, READ, KeyPositions::ONE)
        .docs("3.2.10", SEARCH, "The places around another place.")
        .planned_by(|context, args| around(context, args, Around::Member, false)),
];

/// `GEOSEARCH` for those who keep what it finds. Clients cannot call it.
pub(super) const STEPS: &[DataCommand] = &[on_one("geo", "geoscores", -8, READ, ["", "", ""])];

/// Options that ask for more than the members.
const WITH_MORE: [&str; 3] = ["withdist", "withhash", "withcoord"];

fn geoadd(context: &Context, args: &[Bytes]) -> Planned {
    let is_option = |word: &&Bytes| ["nx", "xx", "ch"].iter().any(|option| is(word, option));
    let ([key], rest) = at_least(args)?;
    let (options, places) = rest.split_at(rest.iter().take_while(is_option).count());
    let (places, odd) = places.as_chunks::<3>();
    let has = |option| options.iter().any(|word| is(word, option));
    if !odd.is_empty() || has("nx") && has("xx") {
        return Err(syntax());
    }
    let mut words = [std::slice::from_ref(key), options].concat();
    for [longitude, latitude, member] in places {
        let position = GeoPosition::read(longitude, latitude).map_err(|rejection| rejected(&rejection))?;
        words.extend([position.score().to_string().into(), member.clone()]);
    }
    plan("zadd", context, &words)
}

/// What the older commands search around.
#[derive(Clone, Copy)]
enum Around {
    Position,
    Member,
}

/// Plans one of the older commands as a `GEOSEARCH`.
fn around(context: &Context, args: &[Bytes], from: Around, may_store: bool) -> Planned {
    let ([key], rest) = at_least(args)?;
    let (from, words) = match from {
        Around::Position => ("fromlonlat", 2),
        Around::Member => ("frommember", 1),
    };
    let (center, rest) = rest.split_at_checked(words).ok_or_else(syntax)?;
    let ([radius, unit], mut options) = at_least(rest)?;
    let mut search = vec![Bytes::from_static(from.as_bytes())];
    search.extend_from_slice(center);
    search.extend([Bytes::from_static(b"byradius"), radius.clone(), unit.clone()]);
    let mut target = None;
    while let [word, after @ ..] = options {
        options = match after {
            [key, after @ ..] if may_store && (is(word, "store") || is(word, "storedist")) => {
                target = Some((key, word));
                after
            }
            _ => {
                search.push(word.clone());
                after
            }
        };
    }
    match target {
        None => {
            search.insert(0, key.clone());
            plan("geosearch", context, &search)
        }
        Some((target, by)) => kept(target, key, by, search, "STORE option in GEORADIUS"),
    }
}

fn geosearchstore(_: &Context, args: &[Bytes]) -> Planned {
    let ([target, source], search) = at_least(args)?;
    let mut search = search.to_vec();
    let with_distance = search.iter().position(|word| is(word, "storedist"));
    let by = with_distance.map_or(Bytes::from_static(b"store"), |at| search.remove(at));
    kept(target, source, &by, search, "GEOSEARCHSTORE")
}

/// Plans a search whose places are kept at `target`. Their scores are distances if `by` is `storedist`.
fn kept(target: &Bytes, source: &Bytes, by: &Bytes, search: Vec<Bytes>, who: &str) -> Result<Plan, Value> {
    if search.iter().any(|word| WITH_MORE.iter().any(|option| is(word, option))) {
        let refused = format_args!("{who} is not compatible with WITHDIST, WITHHASH and WITHCOORD options");
        return Err(Value::err(refused));
    }
    let (target, mut words) = (target.clone(), vec![source.clone(), by.clone()]);
    words.extend(search);
    Ok(StepsPlan::plan(move |call| {
        let found = strings(call("geoscores", words)?);
        let found = found.as_chunks::<2>().0.iter().map(|[member, score]| (member.clone(), score.clone()));
        replace(call, target, found.collect())
    }))
}
