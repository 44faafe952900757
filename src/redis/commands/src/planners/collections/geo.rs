//! Geospatial commands. A location is a sorted set member whose score encodes its coordinates.

use bytes::Bytes;
use quorate_state::collection::GeoPosition;

use super::super::args::{PlanResult, at_least, is_keyword, rejected, syntax_error};
use super::super::spec::{DataCommand, GROW, KeyPositions, Spec};
use super::row::Cost::Slow;
use super::row::Output::Stable;
use super::row::{ACCESS, Row, UPDATE};
use super::{plan, strings};
use crate::plan::{Context, Plan, StepsPlan};
use crate::protocol::Value;

const SEARCH: &str = "O(N + log M) for N members in and near the area, and M in the index";

#[rustfmt::skip]
pub(super) const COMMANDS: &[DataCommand] = &[
    Row::new("geo", "geoadd", -5, Slow, &[UPDATE], Stable)
        .stored_as("zadd")
        .docs("3.2.0", "O(log N) for each member", "Add or update members of a geospatial index.")
        .planned_by(geoadd),
    Row::new("geo", "geodist", -4, Slow, &[ACCESS], Stable)
        .docs("3.2.0", "O(1)", "Get the distance between two members."),
    Row::new("geo", "geohash", -2, Slow, &[ACCESS], Stable)
        .docs("3.2.0", "O(1) for each member", "Get the geohash strings of members."),
    Row::new("geo", "geopos", -2, Slow, &[ACCESS], Stable)
        .docs("3.2.0", "O(1) for each member", "Get the longitude and latitude of members."),
    Row::new("geo", "geosearch", -7, Slow, &[ACCESS], Stable)
        .docs("6.2.0", SEARCH, "Find members inside a circle or a box."),
    Spec::new("geo", "geosearchstore", -8, GROW, KeyPositions::TWO)
        .docs("6.2.0", SEARCH, "Store the members inside a circle or a box in another sorted set.")
        .planned_by(geosearchstore),
    Spec::new("geo", "georadius", -6, GROW, KeyPositions::ONE)
        .docs("3.2.0", SEARCH, "Find members within a radius of a position.")
        .planned_by(|context, args| georadius(context, "georadius", args)),
    Row::new("geo", "georadius_ro", -6, Slow, &[ACCESS], Stable)
        .stored_as("geoquery")
        .docs("3.2.10", SEARCH, "Find members within a radius of a position (read-only).")
        .planned_by(|context, args| georadius(context, "georadius_ro", args)),
    Spec::new("geo", "georadiusbymember", -5, GROW, KeyPositions::ONE)
        .docs("3.2.0", SEARCH, "Find members within a radius of another member.")
        .planned_by(|context, args| georadius(context, "georadiusbymember", args)),
    Row::new("geo", "georadiusbymember_ro", -5, Slow, &[ACCESS], Stable)
        .stored_as("geoquery")
        .docs("3.2.10", SEARCH, "Find members within a radius of another member (read-only).")
        .planned_by(|context, args| georadius(context, "georadiusbymember_ro", args)),
];

/// The internal search command shared by the geo commands. Clients cannot call it. Its arguments are the
/// key, the name of the Redis command whose syntax applies, and that command's other arguments.
pub(super) const STEPS: &[DataCommand] =
    &[Row::new("geo", "geoquery", -3, Slow, &[ACCESS], Stable).docs("", SEARCH, "Search an area.")];

fn geoadd(context: &Context, args: &[Bytes]) -> PlanResult {
    let is_option = |arg: &&Bytes| ["nx", "xx", "ch"].iter().any(|option| is_keyword(arg, option));
    let ([key], rest) = at_least(args)?;
    let (options, locations) = rest.split_at(rest.iter().take_while(is_option).count());
    let (locations, leftover) = locations.as_chunks::<3>();
    let has = |option| options.iter().any(|arg| is_keyword(arg, option));
    if !leftover.is_empty() || has("nx") && has("xx") {
        return Err(syntax_error());
    }
    let mut command_args = [std::slice::from_ref(key), options].concat();
    for [longitude, latitude, member] in locations {
        let position = GeoPosition::parse(longitude, latitude).map_err(|rejection| rejected(&rejection))?;
        command_args.extend([position.score().to_string().into(), member.clone()]);
    }
    plan("zadd", context, &command_args)
}

/// Plans `GEORADIUS` and its variants. The state machine's `geoquery` command parses the options, so only
/// the destination key is extracted here.
fn georadius(context: &Context, name: &'static str, args: &[Bytes]) -> PlanResult {
    let ([key], arguments) = at_least(args)?;
    let search = [&[key.clone(), Bytes::from_static(name.as_bytes())], arguments].concat();

    // The options follow `member radius unit`, or `longitude latitude radius unit`.
    let positional = if name.starts_with("georadiusbymember") { 3 } else { 4 };
    let mut options = arguments.get(positional..).unwrap_or_default();
    let mut target = None;
    while let [arg, after @ ..] = options {
        options = match after {
            [key, after @ ..] if is_keyword(arg, "store") || is_keyword(arg, "storedist") => {
                target = Some(key);
                after
            }
            _ => after,
        };
    }
    match target {
        Some(target) if !name.ends_with("_ro") => Ok(search_and_store(target.clone(), search)),
        _ => plan("geoquery", context, &search),
    }
}

fn geosearchstore(_: &Context, args: &[Bytes]) -> PlanResult {
    let ([target, source], options) = at_least(args)?;
    Ok(search_and_store(
        target.clone(),
        [&[source.clone(), Bytes::from_static(b"geosearchstore")], options].concat(),
    ))
}

/// Plans a search whose result is stored in `target`. The search is a read on one node, and only its result
/// goes through the Raft log. Distances use the platform's trigonometric functions, so replicas that each
/// ran the search could get different results.
fn search_and_store(target: Bytes, search: Vec<Bytes>) -> Plan {
    StepsPlan::plan(move |call| {
        let found = strings(call("geoquery", search)?);
        call("del", vec![target.clone()])?;
        if found.is_empty() {
            return Ok(Value::Int(0));
        }
        let pairs =
            found.as_chunks::<2>().0.iter().flat_map(|[member, score]| [score.clone(), member.clone()]);
        call("zadd", [target].into_iter().chain(pairs).collect())
    })
}
