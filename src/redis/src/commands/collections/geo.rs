//! Places on Earth: members of sorted sets whose scores are positions.

use bytes::Bytes;
use quorate_state::collection::GeoPosition;

use crate::plan::{Context, Plan, StepsPlan};
use super::super::args::{Planned, at_least, is, rejected, syntax};
use super::super::spec::{DataCommand, GROW, KeyPositions, READ, Spec};
use super::zset_ops::replace;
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
        .planned_by(|context, args| around(context, "georadius", args)),
    Spec::new("geo", "georadius_ro", -6, READ, KeyPositions::ONE)
        .docs("3.2.10", SEARCH, "The places around a position.")
        .planned_by(|context, args| around(context, "georadius_ro", args)),
    Spec::new("geo", "georadiusbymember", -5, GROW, KeyPositions::ONE)
        .docs("3.2.0", SEARCH, "The places around another place.")
        .planned_by(|context, args| around(context, "georadiusbymember", args)),
    Spec::new("geo", "georadiusbymember_ro", -5, READ, KeyPositions::ONE)
        .docs("3.2.10", SEARCH, "The places around another place.")
        .planned_by(|context, args| around(context, "georadiusbymember_ro", args)),
];

/// The search of a command that stores its result. Clients cannot call it.
pub(super) const STEPS: &[DataCommand] = &[on_one("geo", "geoquery", -3, READ, ["", "", ""])];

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

/// Plans `GEORADIUS` and its variants. The store parses the options; only the destination key is needed here.
fn around(context: &Context, name: &'static str, args: &[Bytes]) -> Planned {
    let ([key], arguments) = at_least(args)?;
    let search = [&[key.clone(), Bytes::from_static(name.as_bytes())], arguments].concat();
    let positional = if name.starts_with("georadiusbymember") { 3 } else { 4 };
    let (mut options, mut target) = (arguments.get(positional..).unwrap_or_default(), None);
    while let [word, after @ ..] = options {
        options = match after {
            [key, after @ ..] if is(word, "store") || is(word, "storedist") => {
                target = Some(key);
                after
            }
            _ => after,
        };
    }
    match target {
        Some(target) if !name.ends_with("_ro") => Ok(stored(target.clone(), search)),
        _ => plan("geoquery", context, &search),
    }
}

fn geosearchstore(_: &Context, args: &[Bytes]) -> Planned {
    let ([target, source], options) = at_least(args)?;
    Ok(stored(target.clone(), [&[source.clone(), Bytes::from_static(b"geosearchstore")], options].concat()))
}

/// Plans a search whose result replaces `target`.
fn stored(target: Bytes, search: Vec<Bytes>) -> Plan {
    StepsPlan::plan(move |call| {
        let found = strings(call("geoquery", search)?);
        let found = found.as_chunks::<2>().0.iter().map(|[member, score]| (member.clone(), score.clone()));
        replace(call, target, found.collect())
    })
}
