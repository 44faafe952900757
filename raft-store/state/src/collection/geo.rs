//! Places: members of a sorted set whose scores are positions on Earth, as `GEOADD` makes them.
//!
//! A score has 52 bits, of the longitude and of the latitude by turns (G. Niemeyer's geohash, 2008). So places in one cell of a
//! grid have scores in one range, whatever the size of the cell. A search takes the cells that the area touches apart until
//! few places are left in each. Scores and distances are those of Redis.

use bytes::Bytes;

use super::arguments::{double, integer, is, refused, syntax};
use super::call::{CollectionCommand, CommandAnswer, Run};
use super::{CollectionReply, SortedSet};
use crate::budget::ReplyBudget;
use crate::command::Rejection;

/// The commands of this file. `geoquery` executes all other searches, whose name is its first argument. If the search
/// stores its result, the reply is the members with their new scores, and the caller writes them.
pub(super) const COMMANDS: &[CollectionCommand] = &[
    CollectionCommand::new("geodist", Run::LookAtSorted(geodist)),
    CollectionCommand::new("geohash", Run::LookAtSorted(geohash)),
    CollectionCommand::new("geopos", Run::LookAtSorted(geopos)),
    CollectionCommand::new("geosearch", Run::LookAtSorted(geosearch)),
    CollectionCommand::new("geoquery", Run::LookAtSorted(geoquery)),
];

const LONGITUDE_MAX: f64 = 180.0;
/// Web maps end here, so that they are square.
const LATITUDE_MAX: f64 = 85.051_128_78;
/// Bits of a score for each of the two coordinates.
const STEPS: u32 = 26;
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// A cell with no more places is not taken apart.
const LOOKED_AT_MAX: usize = 16;

/// A position on Earth, in degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct GeoPosition {
    /// East of Greenwich; negative to the west of it.
    pub longitude: f64,
    /// North of the equator; negative to the south of it.
    pub latitude: f64,
}

impl GeoPosition {
    /// Reads a position of a place.
    ///
    /// # Errors
    /// If it is none, or nearer to a pole than 4.95°.
    pub fn read(longitude: &[u8], latitude: &[u8]) -> Result<Self, Rejection> {
        let coordinate = |text| double(text).ok_or(Rejection::NotAFloat);
        let (longitude, latitude) = (coordinate(longitude)?, coordinate(latitude)?);
        if longitude.abs() > LONGITUDE_MAX || latitude.abs() > LATITUDE_MAX {
            let refused = format!("invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
            return Err(Rejection::Refused(refused.into()));
        }
        Ok(Self { longitude, latitude })
    }

    /// Returns the score of a place at this position.
    pub fn score(self) -> u64 {
        self.cell(LATITUDE_MAX)
    }

    /// Returns the cell in a grid of 2^26 by 2^26 between these latitudes.
    fn cell(self, latitude_max: f64) -> u64 {
        let index = |degrees: f64, max: f64| {
            let cells = f64::from(1 << STEPS);
            ((degrees + max) / (2.0 * max) * cells).clamp(0.0, cells - 1.0) as u64
        };
        let (east, north) = (index(self.longitude, LONGITUDE_MAX), index(self.latitude, latitude_max));
        (0..STEPS).map(|bit| (north >> bit & 1) << (2 * bit) | (east >> bit & 1) << (2 * bit + 1)).sum()
    }

    /// Returns the middle of the cell that a score stands for.
    fn of_score(score: f64) -> Self {
        let corner = Corner::of(score as u64);
        Self {
            longitude: middle(|cells| corner.longitude(cells)),
            latitude: middle(|cells| corner.latitude(cells)),
        }
    }

    /// Returns the distance in metres, on a ball (haversine formula).
    fn distance_to(self, other: Self) -> f64 {
        let (north, other_north) = (self.latitude.to_radians(), other.latitude.to_radians());
        let across = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if across == 0.0 {
            return EARTH_RADIUS_M * (other_north - north).abs();
        }
        let along = ((other_north - north) / 2.0).sin();
        let chord = along * along + north.cos() * other_north.cos() * across * across;
        2.0 * EARTH_RADIUS_M * chord.sqrt().asin()
    }

    /// Returns the name of the position at geohash.org. Its last sign stands for bits that a score does not have.
    fn name(self) -> Bytes {
        const SIGNS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let cell = self.cell(90.0);
        let mut name: Vec<u8> =
            (1..=10).map(|sign| SIGNS[(cell >> (2 * STEPS - 5 * sign) & 31) as usize]).collect();
        name.push(SIGNS[0]);
        name.into()
    }
}

/// The south-western corner of a cell, in cells of the smallest size.
struct Corner {
    east: u64,
    north: u64,
}

impl Corner {
    fn of(score: u64) -> Self {
        let every_other = |bits: u64| (0..STEPS).map(|bit| (bits >> (2 * bit) & 1) << bit).sum();
        Self { east: every_other(score >> 1), north: every_other(score) }
    }

    /// Returns the longitude so many cells east of here.
    fn longitude(&self, cells: f64) -> f64 {
        degrees(self.east, cells, LONGITUDE_MAX)
    }

    /// Returns the latitude so many cells north of here.
    fn latitude(&self, cells: f64) -> f64 {
        degrees(self.north, cells, LATITUDE_MAX)
    }
}

/// The steps are those of Redis, so that the last digit is, too.
fn degrees(index: u64, cells: f64, max: f64) -> f64 {
    (index as f64 + cells) / f64::from(1 << STEPS) * (2.0 * max) - max
}

/// Returns the middle between two edges of a cell.
fn middle(edge: impl Fn(f64) -> f64) -> f64 {
    (edge(0.0) + edge(1.0)) / 2.0
}

/// The form of an area. Lengths are in metres.
#[derive(Debug, Clone, Copy)]
enum AreaShape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// An area around a position.
struct Area {
    center: GeoPosition,
    shape: AreaShape,
    /// How far the area reaches to the north and to the south, and to the east and to the west, in degrees.
    reach: (f64, f64),
}

impl Area {
    fn new(center: GeoPosition, shape: AreaShape) -> Self {
        let radius = match shape {
            AreaShape::Circle { radius } => radius,
            // Along a meridian and then along a parallel: no place of the box is farther away.
            AreaShape::Box { width, height } => (width + height) / 2.0,
        };
        // A little more, because numbers are rounded.
        let angle = radius / EARTH_RADIUS_M * 1.000_001 + 1e-9;
        let to_pole = (90.0 - center.latitude.abs()).to_radians();
        let sideways = if angle < to_pole {
            (angle.sin() / center.latitude.to_radians().cos()).min(1.0).asin().to_degrees()
        } else {
            LONGITUDE_MAX
        };
        Self { center, shape, reach: (angle.to_degrees(), sideways) }
    }

    /// Returns the distance of a position from the center, in metres, if it is within the area.
    fn distance(&self, position: GeoPosition) -> Option<f64> {
        let distance = self.center.distance_to(position);
        let is_within = match self.shape {
            AreaShape::Circle { radius } => distance <= radius,
            AreaShape::Box { width, height } => {
                let corner = GeoPosition { longitude: self.center.longitude, ..position };
                self.center.distance_to(corner) <= height / 2.0 && corner.distance_to(position) <= width / 2.0
            }
        };
        is_within.then_some(distance)
    }

    /// Returns whether the area may reach into a cell with this corner and this many smallest cells on each side.
    fn touches(&self, corner: &Corner, side: f64) -> bool {
        let (north, east) = self.reach;
        let meets = |(first, last): (f64, f64), middle: f64, reach: f64| {
            first <= middle + reach && last >= middle - reach
        };
        let longitudes = (corner.longitude(0.0), corner.longitude(side));
        // An area at 180° goes on at the other end of the map.
        let turns = [-2.0 * LONGITUDE_MAX, 0.0, 2.0 * LONGITUDE_MAX];
        meets((corner.latitude(0.0), corner.latitude(side)), self.center.latitude, north)
            && turns.iter().any(|turn| meets(longitudes, self.center.longitude + turn, east))
    }
}

/// A place that was found.
struct GeoPlace<'a> {
    member: &'a [u8],
    score: f64,
    position: GeoPosition,
    distance: f64,
}

/// A search for the places of an area.
struct PlaceFinder<'a> {
    set: &'a SortedSet,
    area: Area,
    /// Enough places. There may be some more.
    limit: usize,
    found: Vec<GeoPlace<'a>>,
}

impl PlaceFinder<'_> {
    /// Looks at the cell whose scores begin at `first`, and which was taken apart so many times.
    fn look(&mut self, first: u64, depth: u32) {
        let scores = |depth: u32| 1_u64 << (2 * (STEPS - depth));
        let before = |score: u64| self.set.count_before(|(other, _)| other < score as f64);
        let ranks = before(first)..before(first + scores(depth));
        let side = f64::from(1_u32 << (STEPS - depth));
        if ranks.is_empty() || self.found.len() >= self.limit || !self.area.touches(&Corner::of(first), side)
        {
            return;
        }
        if ranks.len() > LOOKED_AT_MAX && depth < STEPS {
            return (0..4).for_each(|part| self.look(first + part * scores(depth + 1), depth + 1));
        }
        let set = self.set;
        for (score, member) in set.from(ranks.start).take(ranks.len()) {
            let position = GeoPosition::of_score(score);
            if let Some(distance) = self.area.distance(position) {
                self.found.push(GeoPlace { member, score, position, distance });
            }
        }
    }
}

/// The arguments of a search.
#[derive(Default)]
struct PlaceQuery {
    /// `None` if the center is a member of a key that does not exist.
    center: Option<GeoPosition>,
    is_from_member: bool,
    /// The form of the area, and the length of its unit in metres.
    shape: Option<(AreaShape, f64)>,
    is_farthest_first: Option<bool>,
    count: Option<usize>,
    is_any_enough: bool,
    with_distance: bool,
    with_score: bool,
    with_position: bool,
    is_stored: bool,
    stores_distance: bool,
}

impl PlaceQuery {
    /// Parses the arguments after the source key of the command with this name, in lower case.
    fn read(set: &SortedSet, name: &[u8], arguments: &[Bytes]) -> Result<Self, Rejection> {
        let is_geosearch = name.starts_with(b"geosearch");
        let mut query = Self { is_stored: name == b"geosearchstore", ..Self::default() };
        let mut rest = match arguments {
            _ if is_geosearch => arguments,
            [member, radius, unit, rest @ ..] if name.starts_with(b"georadiusbymember") => {
                query.center = position_of(set, member)?;
                // Redis does not parse the radius if the key does not exist.
                query.shape = query.center.map(|_| circle(radius, unit)).transpose()?;
                rest
            }
            [longitude, latitude, radius, unit, rest @ ..] => {
                query.center = Some(GeoPosition::read(longitude, latitude)?);
                query.shape = Some(circle(radius, unit)?);
                rest
            }
            _ => return Err(syntax()),
        };
        while let [word, after @ ..] = rest {
            rest = match after {
                _ if name == b"geosearchstore" && is(word, "storedist") => {
                    query.stores_distance = true;
                    after
                }
                [_target, after @ ..]
                    if !is_geosearch
                        && !name.ends_with(b"_ro")
                        && (is(word, "store") || is(word, "storedist")) =>
                {
                    (query.is_stored, query.stores_distance) = (true, is(word, "storedist"));
                    after
                }
                _ if is_geosearch => query.take_area_option(set, word, after)?,
                _ => query.take_option(word, after)?,
            };
        }
        query.check(is_geosearch).map(|()| query)
    }

    fn check(&self, is_geosearch: bool) -> Result<(), Rejection> {
        let name = if self.is_stored { "GEOSEARCHSTORE" } else { "GEOSEARCH" };
        let message = if self.is_stored && (self.with_distance || self.with_score || self.with_position) {
            let name = if is_geosearch { name } else { "STORE option in GEORADIUS" };
            format!("{name} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if is_geosearch && !self.is_from_member && self.center.is_none() {
            format!("exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
        } else if is_geosearch && self.shape.is_none() {
            format!("exactly one of BYRADIUS and BYBOX can be specified for {name}")
        } else if self.is_any_enough && self.count.is_none() {
            "the ANY argument requires COUNT argument".to_owned()
        } else {
            return Ok(());
        };
        Err(Rejection::Refused(message.into()))
    }

    /// Parses an option of `GEOSEARCH`. Returns the remaining arguments.
    fn take_area_option<'a>(
        &mut self,
        set: &SortedSet,
        word: &[u8],
        after: &'a [Bytes],
    ) -> Result<&'a [Bytes], Rejection> {
        let is_from_position = self.center.is_some() && !self.is_from_member;
        let is_circle = matches!(self.shape, Some((AreaShape::Circle { .. }, _)));
        let is_box = self.shape.is_some() && !is_circle;
        match after {
            [member, after @ ..] if is(word, "frommember") && !is_from_position => {
                (self.center, self.is_from_member) = (position_of(set, member)?, true);
                Ok(after)
            }
            [longitude, latitude, after @ ..] if is(word, "fromlonlat") && !self.is_from_member => {
                self.center = Some(GeoPosition::read(longitude, latitude)?);
                Ok(after)
            }
            [radius, unit, after @ ..] if is(word, "byradius") && !is_box => {
                self.shape = Some(circle(radius, unit)?);
                Ok(after)
            }
            [width, height, unit, after @ ..] if is(word, "bybox") && !is_circle => {
                let (width, height) =
                    (length(width, "need numeric width")?, length(height, "need numeric height")?);
                if width < 0.0 || height < 0.0 {
                    return Err(refused("height or width cannot be negative"));
                }
                let unit = metres(unit)?;
                self.shape = Some((AreaShape::Box { width: width * unit, height: height * unit }, unit));
                Ok(after)
            }
            _ => self.take_option(word, after),
        }
    }

    /// Parses an option that all searches have. Returns the remaining arguments.
    fn take_option<'a>(&mut self, word: &[u8], after: &'a [Bytes]) -> Result<&'a [Bytes], Rejection> {
        match (word, after) {
            (word, [count, after @ ..]) if is(word, "count") => {
                let count = usize::try_from(integer(count)?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or_else(|| refused("COUNT must be > 0"))?);
                return Ok(after);
            }
            (word, _) if is(word, "any") => self.is_any_enough = true,
            (word, _) if is(word, "asc") => self.is_farthest_first = Some(false),
            (word, _) if is(word, "desc") => self.is_farthest_first = Some(true),
            (word, _) if is(word, "withdist") => self.with_distance = true,
            (word, _) if is(word, "withhash") => self.with_score = true,
            (word, _) if is(word, "withcoord") => self.with_position = true,
            _ => return Err(syntax()),
        }
        Ok(after)
    }

    /// Returns the places, with distances in the unit that was asked for.
    fn find<'s>(&self, set: &'s SortedSet) -> Vec<GeoPlace<'s>> {
        let (Some(center), Some((shape, unit))) = (self.center, self.shape) else { return Vec::new() };
        let limit = self.count.filter(|_| self.is_any_enough).unwrap_or(usize::MAX);
        let mut finder = PlaceFinder { set, area: Area::new(center, shape), limit, found: Vec::new() };
        finder.look(0, 0);
        let mut found = finder.found;
        // The first some are the nearest ones, unless any will do.
        let nearest = self.count.filter(|_| !self.is_any_enough).map(|_| false);
        found.truncate(limit);
        match self.is_farthest_first.or(nearest) {
            Some(false) => found.sort_by(|one, other| one.distance.total_cmp(&other.distance)),
            Some(true) => found.sort_by(|one, other| other.distance.total_cmp(&one.distance)),
            None => {}
        }
        found.truncate(self.count.unwrap_or(usize::MAX));
        found.iter_mut().for_each(|place| place.distance /= unit);
        found
    }

    /// Returns a place with what was asked for about it.
    fn show(&self, place: &GeoPlace<'_>, budget: &mut ReplyBudget) -> CommandAnswer {
        let parts = [
            Some(CollectionReply::copy(place.member, budget)?),
            self.with_distance.then(|| short(place.distance)),
            self.with_score.then_some(CollectionReply::Int(place.score as i64)),
            self.with_position.then(|| pair(place.position)),
        ];
        let mut parts: Vec<_> = parts.into_iter().flatten().collect();
        for _ in 1..parts.len() {
            budget.charge(2 * size_of::<f64>())?;
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { CollectionReply::List(parts) })
    }
}

/// Returns the position of a member, or `None` if the key does not exist.
fn position_of(set: &SortedSet, member: &[u8]) -> Result<Option<GeoPosition>, Rejection> {
    match set.score(member) {
        None if !set.is_empty() => Err(refused("could not decode requested zset member")),
        score => Ok(score.map(GeoPosition::of_score)),
    }
}

/// Parses a radius and its unit. Returns the circle, and the length of the unit in metres.
fn circle(radius: &[u8], unit: &[u8]) -> Result<(AreaShape, f64), Rejection> {
    let radius = length(radius, "need numeric radius")?;
    if radius < 0.0 {
        return Err(refused("radius cannot be negative"));
    }
    let unit = metres(unit)?;
    Ok((AreaShape::Circle { radius: radius * unit }, unit))
}

fn length(text: &[u8], refusal: &'static str) -> Result<f64, Rejection> {
    double(text).ok_or_else(|| refused(refusal))
}

/// Returns the length of a unit in metres.
fn metres(unit: &[u8]) -> Result<f64, Rejection> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let known = units.iter().find(|(name, _)| is(unit, name)).map(|(_, metres)| *metres);
    known.ok_or_else(|| refused("unsupported unit provided. please use M, KM, FT, MI"))
}

/// Returns a distance as clients get it.
fn short(distance: f64) -> CollectionReply {
    CollectionReply::Bytes(format!("{distance:.4}").into())
}

fn pair(position: GeoPosition) -> CollectionReply {
    CollectionReply::List(
        [position.longitude, position.latitude].into_iter().map(CollectionReply::Double).collect(),
    )
}

fn geosearch(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    search(set, b"geosearch", arguments, budget)
}

fn geoquery(set: &SortedSet, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let (name, arguments) = arguments.split_first().ok_or_else(syntax)?;
    search(set, name, arguments, budget)
}

fn search(set: &SortedSet, name: &[u8], arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let query = PlaceQuery::read(set, name, arguments)?;
    if !query.is_stored {
        let places = query.find(set).into_iter().map(|place| query.show(&place, budget));
        return Ok(CollectionReply::List(places.collect::<Result<_, _>>()?));
    }
    let mut pairs = Vec::new();
    for place in query.find(set) {
        let score = if query.stores_distance { place.distance } else { place.score };
        pairs.push((CollectionReply::copy(place.member, budget)?, CollectionReply::Double(score)));
    }
    Ok(CollectionReply::Pairs(pairs))
}

fn geodist(set: &SortedSet, arguments: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let (both, unit) = match arguments {
        [one, other] => ([one, other], 1.0),
        [one, other, unit] => ([one, other], metres(unit)?),
        _ => return Err(syntax()),
    };
    Ok(match both.map(|member| set.score(member).map(GeoPosition::of_score)) {
        [Some(one), Some(other)] => short(one.distance_to(other) / unit),
        _ => CollectionReply::Null,
    })
}

fn geohash(set: &SortedSet, members: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let name = |score| CollectionReply::Bytes(GeoPosition::of_score(score).name());
    let name_of = |member: &Bytes| set.score(member).map_or(CollectionReply::Null, name);
    Ok(CollectionReply::List(members.iter().map(name_of).collect()))
}

fn geopos(set: &SortedSet, members: &[Bytes], _: &mut ReplyBudget) -> CommandAnswer {
    let position = |score| pair(GeoPosition::of_score(score));
    let position_of = |member: &Bytes| set.score(member).map_or(CollectionReply::NoList, position);
    Ok(CollectionReply::List(members.iter().map(position_of).collect()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn position(longitude: f64, latitude: f64) -> GeoPosition {
        GeoPosition { longitude, latitude }
    }

    fn found(set: &SortedSet, area: Area) -> Vec<&[u8]> {
        let mut finder = PlaceFinder { set, area, limit: usize::MAX, found: Vec::new() };
        finder.look(0, 0);
        finder.found.iter().map(|place| place.member).collect()
    }

    /// The figures are those that Redis's own tests expect.
    #[test]
    fn scores_names_and_distances_are_those_of_redis() {
        assert_eq!(position(-74.0131604, 40.7126674).score(), 1_791_873_972_053_020);
        assert_eq!(position(-73.7858139, 40.6428986).score(), 1_791_895_905_559_723);
        assert_eq!(GeoPosition::of_score(position(-5.6, 42.6).score() as f64).name(), "ezs42e44yx0");
        let places = [position(13.361389, 38.115556), position(15.087269, 37.502669)];
        let [palermo, catania] = places.map(|place| GeoPosition::of_score(place.score() as f64));
        assert!((palermo.distance_to(catania) - 166_274.15).abs() < 0.01);
    }

    #[test]
    fn positions_are_those_of_redis_to_the_last_digit() {
        let back = GeoPosition::of_score(position(2.1909389952632, 41.433791470673).score() as f64);
        assert_eq!((back.longitude, back.latitude), (2.1909382939338684, 41.433790281840835));
    }

    #[test]
    fn the_ends_of_the_map_have_scores_too() {
        for (longitude, latitude) in [(180.0, LATITUDE_MAX), (-180.0, -LATITUDE_MAX), (180.0, 0.0)] {
            let there = position(longitude, latitude);
            assert!(there.score() < 1 << (2 * STEPS));
            assert!(GeoPosition::of_score(there.score() as f64).distance_to(there) < 1.0);
        }
    }

    proptest! {
        #[test]
        fn a_search_finds_what_looking_at_each_place_finds(
            places in proptest::collection::vec((-180.0..180.0, -85.0..85.0), 1..300),
            (longitude, latitude) in (-180.0..180.0, -85.0..85.0),
            (width, height) in (0.0..2e7, prop_oneof![Just(None), (0.0..2e7).prop_map(Some)]),
        ) {
            let mut set = SortedSet::default();
            for (number, (longitude, latitude)) in places.into_iter().enumerate() {
                set.put(format!("{number}").as_bytes(), position(longitude, latitude).score() as f64);
            }
            let shape = match height {
                Some(height) => AreaShape::Box { width, height },
                None => AreaShape::Circle { radius: width },
            };
            let area = || Area::new(position(longitude, latitude), shape);
            let is_within = |score| area().distance(GeoPosition::of_score(score)).is_some();
            let expected: Vec<_> =
                set.iter().filter(|(score, _)| is_within(*score)).map(|(_, member)| member).collect();
            prop_assert_eq!(found(&set, area()), expected);
        }
    }
}
